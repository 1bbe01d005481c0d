package backupcmd

import (
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"github.com/unum-os/unum/internal/backup/restore"
)

// Bad arguments are refused before the daemon is asked, and no message repeats a key.
func TestBadArguments(t *testing.T) {
	key, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	for line, want := range map[string]string{
		"create DIR --recipient KEY":             "public key",
		"create DIR --recipient=":                "public key",
		"create DIR --full-every 0":              "between 1 and",
		"create host:/backups":                   "s3://BUCKET/PREFIX",
		"list s3://id:KEY@bucket":                "s3://BUCKET/PREFIX",
		"list s3://b --credentials /dev/null":    "AWS_ENDPOINT_URL is not set",
		"list DIR":                               "no backup repository",
		"verify DIR --identity KEY":              "no such file",
		"verify DIR --identity /dev/null":        "not an age identity file",
		"pin DIR 20270104T181949Z":               "no backup repository",
		"schedule DIR --verify --recipient KEY":  "exclude each other",
		"prune DIR":                              "no rule",
		"prune DIR --keep-last 0":                "no rule",
		"restore DIR --path=":                    "--path needs a value",
		"restore DIR --to x":                     "--to needs",
		"restore DIR --force":                    "need --volume",
		"restore DIR --volume a --path /unum/":   "exclude each other",
		"create DIR --append-only --keep-last 1": "prune elsewhere",
	} {
		t.Setenv("UNUM_SOCKET", filepath.Join(t.TempDir(), "none"))
		cmd := Command()
		cmd.SetOut(io.Discard)
		cmd.SetErr(io.Discard)
		cmd.SetArgs(strings.Fields(strings.NewReplacer("DIR", t.TempDir(), "KEY", key.String()).Replace(line)))
		if err := cmd.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), key.String()) {
			t.Errorf("%s: %v; want %q", line, err, want)
		}
	}
}

func TestJSONKeepsNamesThatAreNotUTF8(t *testing.T) {
	var e restore.Entry
	e.Path, e.Target = "/a\xff", "b\xfe"
	if f := toFileJSON(e); string(f.PathBytes) != e.Path || string(f.TargetBytes) != e.Target {
		t.Errorf("got %+v", f)
	}
}

func TestProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		m := newMeter(&out)
		m.Begin("volume a\x1b", 4000<<20)
		m.Advance(1000 << 20)
		time.Sleep(logProgress + time.Second)
		m.End()
		time.Sleep(time.Hour)
		if got := out.String(); !strings.HasPrefix(got, "unum: volume a?: ") || !strings.HasSuffix(got, " at 100 MiB/s, 25%, about 30s left\n") {
			t.Errorf("printed %q", got)
		}
	})
}
