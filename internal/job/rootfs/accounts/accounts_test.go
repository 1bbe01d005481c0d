package accounts

import (
	"fmt"
	"testing"
)

const (
	samplePasswd = "root:x:0:0::/root:/bin/sh\nbroken\nweb:x:33:34::/srv:/bin/sh"
	sampleGroup  = "ssl:x:50:db,web\nmail:x:8:\n"
)

func TestResolveUser(t *testing.T) {
	for spec, want := range map[string]string{"": "0 0 [] /root", "web": "33 34 [50] /srv", "33": "33 34 [50] /srv", "web:mail": "33 8 [] /srv",
		"1001": "1001 0 [] /", "1001:0": "1001 0 [] /", "nobody": "", "web:none": "", "4294967295": "", "-1": ""} {
		who, home, err := Files{samplePasswd, sampleGroup}.ForJob(spec)
		if got := fmt.Sprint(who.UID, who.GID, who.Groups, " ", home); (err != nil) != (want == "") || err == nil && got != want {
			t.Errorf("%q: %s, %v; want %q", spec, got, err, want)
		}
	}
}

func FuzzResolveUser(f *testing.F) {
	f.Add("web:mail", samplePasswd, sampleGroup)
	f.Fuzz(func(t *testing.T, spec, passwd, group string) {
		if who, _, err := (Files{passwd, group}).ForJob(spec); err == nil && (who.UID+1 == 0 || who.GID+1 == 0) {
			t.Errorf("%v would leave the job with root's IDs", who)
		}
	})
}
