package datapolicy

import "testing"

func TestLabels(t *testing.T) {
	for text, want := range map[string]string{" Tier=1,\u00a0country=DE,tier=1\r\n": "country=de,tier=1", "a=1,a=2": "", "country": "", "a=": "", "a=1;b=2": ""} {
		if got, err := ParseLabels(text); got != want || (err != nil) != (want == "") {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
	if got := lacking("a=1,b=2,c=3", "a=11,b=2"); got != "a=1,c=3" {
		t.Error(got)
	}
}

func FuzzLabels(f *testing.F) {
	f.Add("b=1, A=2")
	f.Fuzz(func(t *testing.T, text string) {
		once, _ := ParseLabels(text)
		if twice, err := ParseLabels(once + "," + once); twice != once || err != nil || lacking(once, twice) != "" {
			t.Errorf("%q, then %q, %v", once, twice, err)
		}
	})
}
