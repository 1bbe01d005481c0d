package notice

import (
	"encoding/hex"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
)

func TestClean(t *testing.T) {
	for text, want := range map[string]string{
		"\ufeffa\r\n\tb\r\n\r\n":     "a\n\tb",
		"a\rb\x1b]0;x\a\u009b2J\x9b": "a?b?]0;x??2J?",
		"\xff\xfea\x00\r\x00\n\x00":  "a",
		"\u202egnp.exe\u2028":        "?gnp.exe?",
		"Grüße 日本 👩\u200d💻 <b>":      "Grüße 日本 👩\u200d💻 <b>",
	} {
		if got := clean(text); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
}

func TestCheck(t *testing.T) {
	long, tall := strings.Repeat("x", MaxText), strings.Repeat("x\n", maxLines-1)+"x"
	if check(long) != nil || check(tall) != nil || check(long+"x") != ErrTooLong || check(tall+"\nx") != ErrTooLong || !errs.Has(check(" \n\t"), errs.Invalid) {
		t.Error("a limit is wrong")
	}
}

func TestFormatBreaksLines(t *testing.T) {
	_, got, _ := strings.Cut(Format(&api.Notice{Text: "\tabcdefgh\n日本語日本"}, 10), "\n")
	if want := ">     abc\n> defgh\n> 日本語\n> 日本\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRecordFormat(t *testing.T) {
	const golden = "a40163616e6102626e310362686904f5"
	if got := hex.EncodeToString(wire.MustMarshal(record{"ana", "n1", "hi", true})); got != golden {
		t.Errorf("got %s", got)
	}
}

// FuzzFormat checks that no text controls a terminal or passes for a heading.
func FuzzFormat(f *testing.F) {
	for _, text := range []string{"a\nNotice from root on n1, Jan 1 00:00:\nb", "\x1b[2J\r", strings.Repeat("é", MaxText), strings.Repeat("x\n", 99)} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if short := shorten(clean(text)); check(short) == ErrTooLong || !utf8.ValidString(short) {
			t.Errorf("shortened to %q", short)
		}
		out := Format(&api.Notice{Sender: text, Node: text, Text: text}, 40)
		if strings.ContainsFunc(out, func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }) || strings.Count(out, "\n") != strings.Count(out, "\n> ")+1 {
			t.Errorf("formatted as %q", out)
		}
	})
}
