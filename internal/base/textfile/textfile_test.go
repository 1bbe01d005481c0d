package textfile

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestReader(t *testing.T) {
	for in, want := range map[string]string{
		"":                                  "",
		"a":                                 "a",
		"grün\r\n\xff\xef":                  "grün\r\n\xff\xef",
		"\ufeffgrün\n":                      "grün\n",
		"\ufeff\xfc\n":                      "\xfc\n",
		"\xef\xbb":                          "\xef\xbb",
		"\xff\xfeg\x00r\x00\xfc\x00n\x00":   "grün",
		"\xfe\xff\x00g\x00r\x00\xfc\x00n":   "grün",
		"\xff\xfe=\xd8\x00\xde\n\x00":       "😀\n",
		"\ufeff" + strings.Repeat("x", 1e5): strings.Repeat("x", 1e5),
	} {
		for _, r := range []io.Reader{strings.NewReader(in), iotest.OneByteReader(strings.NewReader(in))} {
			if got, err := io.ReadAll(NewReader(r)); err != nil || string(got) != want {
				t.Errorf("%.40q: %.40q, %v, want %.40q", in, got, err, want)
			}
		}
	}
	for _, in := range []string{"g\x00r\x00", "\x00g\x00r", "a\nb\x00"} {
		if got, err := io.ReadAll(NewReader(strings.NewReader(in))); !errs.Has(err, errs.Invalid) || strings.Contains(string(got), "\x00") {
			t.Errorf("%q: %q, %v", in, got, err)
		}
	}
}

// TestAtOnce: a short line is there before the next is written.
func TestAtOnce(t *testing.T) {
	r, w := io.Pipe()
	defer r.Close()
	go w.Write([]byte("1\n"))
	b := make([]byte, 10)
	if n, err := NewReader(r).Read(b); err != nil || string(b[:n]) != "1\n" {
		t.Errorf("%q, %v", b[:n], err)
	}
}
