package main

import "embed"

// This file embeds the page in the program, so that the program works in any directory. The embed
// directive is kept out of main.go so that main.go compiles even without the page.

//go:embed page
var embeddedFiles embed.FS

func init() {
	pageFiles = embeddedFiles
}
