package internal

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestIndexListsEveryPage checks that a reader finds each page from docs/README.md, and each decision from the index of decisions.
func TestIndexListsEveryPage(t *testing.T) {
	const manual, decisions = "../docs/README.md", "../docs/decisions/README.md"
	listed := map[string]bool{manual: true}
	for _, index := range []string{manual, decisions} {
		for _, m := range link.FindAllStringSubmatch(readText(t, index), -1) {
			if target := filepath.Join(filepath.Dir(index), m[1]); index == manual || filepath.Dir(target) == filepath.Dir(index) {
				listed[target] = true
			}
		}
	}
	for path := range visibleTexts(t) {
		if strings.HasPrefix(path, "../docs/") && !listed[path] {
			t.Errorf("no index lists %s: add it to docs/README.md, or a decision to docs/decisions/README.md", strings.TrimPrefix(path, "../"))
		}
	}
}

// TestLinkedSectionsExist checks the part of a link after "#", which breaks silently when a section moves to another page.
func TestLinkedSectionsExist(t *testing.T) {
	sectionLink := regexp.MustCompile(`\]\(([^):#]*\.md)?#([^)]*)\)`)
	texts := visibleTexts(t)
	checked := 0
	for path, text := range texts {
		if filepath.Ext(path) != ".md" {
			continue
		}
		for _, m := range sectionLink.FindAllStringSubmatch(text, -1) {
			target := path
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(path), m[1])
			}
			checked++
			if !hasSection(texts[target], m[2]) {
				t.Errorf("%s links to %s#%s, which does not exist", strings.TrimPrefix(path, "../"), m[1], m[2])
			}
		}
	}
	if checked < 100 {
		t.Errorf("only %d links to sections found", checked)
	}
}

var (
	heading = regexp.MustCompile(`(?m)^#+ (.*)$`)
	// punctuation matches what GitHub drops from a heading to make its anchor.
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
)

// hasSection reports whether a heading in the Markdown text has the given anchor.
func hasSection(text, anchor string) bool {
	for _, m := range heading.FindAllStringSubmatch(text, -1) {
		if strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-") == anchor {
			return true
		}
	}
	return false
}
