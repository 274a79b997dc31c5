package kubelet

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// A page is a file of the manual.
type page string

const (
	kubernetesPage page = "../../../docs/kubernetes.md"
	helmPage       page = "../../../docs/helm.md"
)

// A block is a fenced block of a page, without its indentation.
type block struct {
	page              page
	heading, language string
	text              string
}

// usedBlocks has the blocks that a test has asked for.
var usedBlocks = map[block]bool{}

func (p page) blocks() ([]block, error) {
	text, err := os.ReadFile(string(p))
	var blocks []block
	var open *block
	var heading, indentation string

	for line := range strings.Lines(string(text)) {
		before, language, isFence := strings.Cut(strings.TrimRight(line, "\n"), "```")
		switch {
		case isFence && open == nil:
			open, indentation = &block{page: p, heading: heading, language: language}, before
		case isFence:
			blocks, open = append(blocks, *open), nil
		case open != nil:
			open.text += strings.TrimPrefix(line, indentation)
		case strings.HasPrefix(line, "#"):
			heading = strings.Trim(line, "# \n")
		}
	}
	return blocks, err
}

// block returns the only block below a heading that contains a text.
func (p page) block(t *testing.T, heading, text string) string {
	t.Helper()
	blocks, err := p.blocks()
	Must(t, err)

	var found []block
	for _, b := range blocks {
		if b.heading == heading && strings.Contains(b.text, text) {
			found = append(found, b)
		}
	}
	if len(found) != 1 {
		t.Fatalf("%s has %d blocks with %q below %q", p, len(found), text, heading)
	}
	usedBlocks[found[0]] = true
	return found[0].text
}

// inline returns the first code span of a page that contains a text.
func (p page) inline(t *testing.T, text string) string {
	t.Helper()
	span := regexp.MustCompile("[ (\n]`((?:[a-z][^`\n]*)?" + regexp.QuoteMeta(text) + "[^`\n]*)`").FindStringSubmatch(read(t, string(p)))
	if span == nil {
		t.Fatalf("%s has no command with %q", p, text)
	}
	return span[1]
}

// follow runs a block, and returns what it prints.
func (w *workstation) follow(p page, heading, text string) string {
	w.t.Helper()
	return w.run("%s", p.block(w.t, heading, text))
}

// define keeps the variables and functions of a block for all later commands.
func (w *workstation) define(p page, heading, text string) {
	w.t.Helper()
	w.prelude += p.block(w.t, heading, text)
}

// checkEveryBlockRan keeps the pages from getting commands that no test runs.
func checkEveryBlockRan() error {
	var problems []error
	for _, p := range []page{kubernetesPage, helmPage} {
		blocks, err := p.blocks()
		problems = append(problems, err)
		for _, b := range blocks {
			if b.language != "text" && !usedBlocks[b] {
				problems = append(problems, fmt.Errorf("no test has used this block of %s, below %q:\n%s", p, b.heading, b.text))
			}
		}
	}
	return errors.Join(problems...)
}
