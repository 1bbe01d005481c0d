package webdav

import (
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestModificationTimes(t *testing.T) {
	r := newRig(t)
	dated := func(path string, want int64) {
		t.Helper()
		if got := r.file(path).Mtime; got != want {
			t.Fatalf("%s is dated %d, want %d", path, got, want)
		}
	}
	patch := func(c client, props, status string) {
		t.Helper()
		if body := c.want(207, "PROPPATCH", "/s/f", update("<D:set><D:prop>"+props+"</D:prop></D:set>")).body; !strings.Contains(body, "HTTP/1.1 "+status) {
			t.Fatalf("%s: want %s: %s", props, status, body)
		}
	}
	if r.ana.want(201, "PUT", "/s/f", "x", "X-OC-Mtime: 1000.5").Header.Get("X-OC-Mtime") != "accepted" {
		t.Error("the time was not confirmed")
	}
	r.ana.want(400, "PUT", "/s/f", "y", "X-OC-Mtime: 99999999999999")
	dated("f", 1000.5e9)
	r.ana.want(201, "COPY", "/s/f", "", "Destination: /s/g", "X-OC-Mtime: 7")
	dated("g", 7e9)
	r.ana.want(201, "MKCOL", "/s/d", "", "X-OC-Mtime: 8")
	dated("d", 8e9)
	patch(r.ana, `<Win32LastModifiedTime xmlns="urn:schemas-microsoft-com:">Sun, 13 Sep 2020 12:26:40 GMT</Win32LastModifiedTime>`, "200")
	dated("f", 1600000000e9)
	patch(r.ana, "<D:lastmodified>9</D:lastmodified>", "200")
	r.ana2.shows("/s/f", "Sep 2020", false)

	r.chmod("f", 0o666)
	patch(r.ben, "<D:lastmodified>10</D:lastmodified>", "403")
	patch(r.ana, "<D:lastmodified>soon</D:lastmodified>", "409")
	patch(r.ana, "<D:lastmodified>10</D:lastmodified><D:other/>", "424")
	patch(r.ben, "<D:lastmodified>9</D:lastmodified>", "200")
	dated("f", 9e9)
	patch(r.ben, `<Win32LastModifiedTime xmlns="urn:schemas-microsoft-com:">`+time.Now().UTC().Format(http.TimeFormat)+"</Win32LastModifiedTime>", "200")
	if !isPresent(r.file("f").Mtime) {
		t.Error("a writer cannot touch the file")
	}
}

func FuzzTime(f *testing.F) {
	f.Add("-1.5")
	f.Add("Sun, 13 Sep 9020 12:26:40 GMT")
	f.Fuzz(func(t *testing.T, text string) {
		ns, ok := parseTime(text)
		if again, _ := parseTime(time.Unix(0, ns).UTC().Format(time.RFC3339Nano)); ok && again != ns {
			t.Errorf("%d became %d", ns, again)
		}
	})
}
