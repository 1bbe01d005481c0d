package notice

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
)

const (
	// MaxText bounds a notice, in bytes.
	MaxText = 2000
	// maxLines bounds its lines.
	maxLines = 40
)

// ErrTooLong refuses a text beyond those limits.
var ErrTooLong error = errs.E(errs.TooLarge, "", "", "a notice has at most %d bytes and %d lines", MaxText, maxLines).WithRemedy("save the text in /unum, and send its path")

// clean replaces what could control a terminal or reorder text with a question mark.
func clean(text string) string {
	text = strings.ReplaceAll(textfile.Decode(text), "\r\n", "\n")
	return strings.Map(func(r rune) rune {
		if unicode.IsGraphic(r) && r != unicode.ReplacementChar || r == '\n' || r == '\t' || unicode.Is(unicode.Join_Control, r) {
			return r
		}
		return '?'
	}, strings.TrimRight(text, "\r\n"))
}

// check refuses a clean text that is no notice.
func check(text string) error {
	switch {
	case strings.TrimSpace(text) == "":
		return errs.E(errs.Invalid, "", "", "the notice is empty")
	case len(text) > MaxText || strings.Count(text, "\n") >= maxLines:
		return ErrTooLong
	}
	return nil
}

// shorten makes a clean text fit.
func shorten(text string) string {
	const mark = " [...]"
	if check(text) != ErrTooLong {
		return text
	}
	lines := strings.Split(state.Cut(text, MaxText-len(mark)), "\n")
	return strings.Join(lines[:min(len(lines), maxLines)], "\n") + mark
}

// Format returns a notice as lines of text. The sender's are quoted, so that none passes for a heading, and broken
// before a terminal with so many columns would wrap them. With 0 columns they stay whole.
func Format(n *api.Notice, columns int) string {
	const quote, firstWide = "\n> ", 0x1100
	var b strings.Builder
	b.WriteString(printable.String(fmt.Sprintf("Notice from %s on %s, %s:", n.Sender, n.Node, n.Time.AsTime().Local().Format("Jan 2 15:04"))))
	used := 0
	for _, r := range "\n" + strings.ReplaceAll(clean(n.Text), "\t", "    ") {
		cells := 1
		if r >= firstWide { // an upper bound is enough
			cells = 2
		}
		if r == '\n' || columns > 0 && used+cells >= columns {
			b.WriteString(quote)
			used = len(quote) - 1
		}
		if r != '\n' {
			b.WriteRune(r)
			used += cells
		}
	}
	return b.String() + "\n"
}
