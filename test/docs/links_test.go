package docs

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestMarkdownLinksResolve(t *testing.T) {
	for _, file := range repositoryFiles(t, ".md") {
		for _, link := range relativeLinks(testutil.ReadDoc(t, file)) {
			if err := resolveLink(filepath.Join(testutil.RepositoryRoot, file), link); err != nil {
				t.Errorf("%s has a broken link to %s: %v", file, link, err)
			}
		}
	}
}

// pagePattern matches a page that a comment names, also in a URL, as in `"Stop" in docs/page.md` or
// "docs/page.md#stop". It has the heading, the path and the anchor in its groups.
var pagePattern = regexp.MustCompile(`(?:"([^"]+)" in )?(docs/[\w/-]+\.md)(?:#([\w-]+))?`)

func TestPagesThatPublicCommentsNameExist(t *testing.T) {
	numLinks := 0
	for _, file := range repositoryFiles(t, ".go") {
		if strings.Contains(file, "/") {
			continue // it is not in the root package
		}

		text := strings.ReplaceAll(commentsOf(t, file), "\n", " ")
		for _, match := range pagePattern.FindAllStringSubmatch(text, -1) {
			heading, path, anchor := match[1], match[2], match[3]
			link := path + "#" + cmp.Or(anchor, anchorOf(heading))

			numLinks++
			if err := resolveLink(filepath.Join(testutil.RepositoryRoot, file), link); err != nil {
				t.Errorf("%s has a broken link to %s: %v", file, link, err)
			}
		}
	}
	if numLinks == 0 {
		t.Error("found no comment that names a page")
	}
}

var (
	// linkPattern has the target of a Markdown link in its first group, and that of an
	// HTML attribute in its second.
	linkPattern = regexp.MustCompile(`\]\(([^)\s]+)\)|(?:src|href)="([^"]+)"`)

	headingPattern = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor    = regexp.MustCompile("[^a-z0-9 _-]")
)

// relativeLinks returns the targets of the links that stay within the repository.
func relativeLinks(markdown string) []string {
	prose := testutil.WithoutCodeBlocks(markdown)

	var links []string
	for _, match := range linkPattern.FindAllStringSubmatch(prose, -1) {
		link := match[1] + match[2] // one of them is empty
		if !strings.Contains(link, "://") {
			links = append(links, link)
		}
	}
	return links
}

// resolveLink returns an error if the target of a relative link in file does not exist.
func resolveLink(file, link string) error {
	path, anchor, _ := strings.Cut(link, "#")
	target := file
	if path != "" {
		target = filepath.Join(filepath.Dir(file), filepath.FromSlash(path))
	}

	if anchor == "" {
		_, err := os.Stat(target)
		return err
	}

	markdown, err := os.ReadFile(target)
	if err != nil {
		return err
	}
	if !slices.Contains(headingAnchors(string(markdown)), anchor) {
		return fmt.Errorf("%s has no such heading", target)
	}
	return nil
}

// headingAnchors returns the anchors that GitHub derives from the headings of a file.
func headingAnchors(markdown string) []string {
	prose := testutil.WithoutCodeBlocks(markdown)

	var anchors []string
	for _, match := range headingPattern.FindAllStringSubmatch(prose, -1) {
		anchors = append(anchors, anchorOf(match[1]))
	}
	return anchors
}

func anchorOf(heading string) string {
	words := notInAnchor.ReplaceAllString(strings.ToLower(heading), "")
	return strings.ReplaceAll(words, " ", "-")
}
