package mounts

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/cluster/jobstate"
)

func parsed(t *testing.T, texts ...string) []jobstate.Mount {
	t.Helper()
	list, err := ParseAll(texts)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

func FuzzParse(f *testing.F) {
	for text, want := range map[string]string{
		"db:/data/":     "type=volume,source=db,target=/data",
		"/data":         "type=volume,target=/data",
		"./a,b=c:/x:ro": `type=bind,"source=a,b=c",target=/x,readonly,create`,
		"src=v,dst=/x,volume-subpath=a/,ro=false":      "type=volume,source=v,subpath=a,target=/x",
		"type=tmpfs,target=/t,tmpfs-size=1m,mode=1770": "type=tmpfs,target=/t,size=1MiB,mode=1770",
		"": "absolute path", "db:data": "absolute path", "db:/a/..": "other than /", ":/x": "want VOLUME", "~/a:/x": "want VOLUME",
		"a b:/x": "invalid volume name", "src=..,dst=/x": "invalid volume name", "db:/x:r0": "unknown option", "db:/proc/1": "nothing can",
		"db:/x:subpath=../y": "within a volume", "db:/x:size=1m": "options of a tmpfs", "type=nfs,dst=/x": "type must", "/a\n:/x": "control",
	} {
		m, err := Parse(text)
		if err == nil && m.String() != want || err != nil && (strings.HasPrefix(want, "type=") || !strings.Contains(err.Error(), want)) {
			f.Errorf("%q: %v, %v; want %s", text, m, err, want)
		}
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if m, err := Parse(text); err == nil && parsed(t, m.String())[0] != m {
			t.Errorf("%q does not survive as %q", text, m)
		}
	})
}

// These names are a format: another one would give a service an empty volume.
func TestDeclaredVolumes(t *testing.T) {
	list := ForService("db", parsed(t, "all:/srv", "conf:/etc:ro", "/a/b"), parsed(t, "db._srv_old:/srv/old"), []string{"/srv/old", "/srv/data", "/etc/x/", "etc/x", "/a_b", "/run/db", "/sys/fs/cgroup"})
	if got := fmt.Sprint(Volumes(list), Check(list)); got != "[all conf db..328ff01fbf3d95bf db._a_b db._etc_x db._srv_old] <nil>" {
		t.Error(got)
	}
}

func TestHostPaths(t *testing.T) {
	list := parsed(t, "/etc/localtime:/a", "/unum:/b", "/unum2:/c", "/unum/../srv:/d", "v:/e", "/etc/ssl/certs:/f:ro", "/etc/ssl/certs:/g")
	if got := fmt.Sprint(HostPaths(list)); got != "[/unum2 /srv /etc/ssl/certs]" {
		t.Error(got)
	}
}

func TestCheck(t *testing.T) {
	for want, list := range map[string][]jobstate.Mount{
		"twice": parsed(t, "a:/x", "b:/x/"), "needs a name": parsed(t, "/x"), "absolute": parsed(t, "./a:/x"),
		"the limit": parsed(t, "a:"+strings.Repeat("/x", maxText)), "without . or ..": {{Kind: jobstate.BindMount, Source: "/unum/../etc", Target: "/x"}},
	} {
		if err := Check(list); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v; want %q", err, want)
		}
	}
}
