// Package repository holds the tests of the repository itself: that api.txt lists the public API, that
// imports point one way, that messages name options as their caller does, that CI leaves nothing out,
// and that the documented steps make a release.
package repository
