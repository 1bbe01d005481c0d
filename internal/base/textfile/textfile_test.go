package textfile

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

func TestReader(t *testing.T) {
	for in, want := range map[string]string{
		"":                                  "",
		"g\x00r\x00":                        "g\x00r\x00",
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
		if got := Decode(in); got != want {
			t.Errorf("Decode(%.40q): %.40q, want %.40q", in, got, want)
		}
		for _, r := range []io.Reader{strings.NewReader(in), iotest.OneByteReader(strings.NewReader(in))} {
			if got, err := io.ReadAll(NewReader(r)); err != nil || string(got) != want {
				t.Errorf("%.40q: %.40q, %v, want %.40q", in, got, err, want)
			}
		}
	}
}
