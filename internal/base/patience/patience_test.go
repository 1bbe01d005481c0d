package patience

import (
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]time.Duration{"0": 0, "0s": 0, "90s": 90 * time.Second, " 1h\r\n": time.Hour, "168h": Max, Unset: Default} {
		if c, err := Parse(text); err != nil || c.Or(Default) != want {
			t.Errorf("%q: %v, %v", text, c, err)
		}
	}
	for _, text := range []string{"", "300", "-1s", "169h", "long"} {
		if c, err := Parse(text); err == nil || c.Or(Default) != Default {
			t.Errorf("%q: %v, %v", text, c, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("0")
	f.Add("1h30m")
	f.Fuzz(func(t *testing.T, text string) {
		c, _ := Parse(text)
		if again, _ := Parse(c.String()); again != c {
			t.Errorf("%q is %d, but its text is %d", text, c, again)
		}
	})
}
