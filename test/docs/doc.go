// Package docs holds the tests of the documentation. They check the links of all Markdown
// files, and run the code of the README and the guides on exectest, or on real agents if it needs
// Consul's own commands or ACLs.
//
// Each block of Go in a Markdown file or in the library's package comment is either a complete program, or an
// excerpt of a Go file of this repository. Most excerpts come from the test file here that is named after
// the page. The tests read blocks of shell and worked histories from the pages, and run them as they stand.
package docs
