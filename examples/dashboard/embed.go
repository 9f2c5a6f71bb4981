package main

import "embed"

// This file builds the page into the program, which then works in any directory. The
// directive is not in main.go, so that main.go also compiles without the page.

//go:embed page
var embeddedFiles embed.FS

func init() {
	pageFiles = embeddedFiles
}
