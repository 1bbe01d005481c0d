package servicecmd

import "testing"

func TestTheFormatOfAStream(t *testing.T) {
	for text, want := range map[string]bool{"services:": true, "\ufeff# [a]\r\n\r\n---": true, `{"services": {}}`: true,
		shop: false, "# note: a\n[service.a]": false, "service.a.image = 'b:1'": false, "": false} {
		if (source{text: []byte(text)}).isCompose() != want {
			t.Errorf("%q: want Compose %v", text, want)
		}
	}
}
