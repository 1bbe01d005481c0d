package diskkey

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/sys/fscrypt"
)

const (
	right Command = "seq 30"
	wrong Command = "seq 31"
	// golden is what openssl dgst -sha512 -hmac 'unum disk key 1' prints for the output of right, without line breaks.
	golden = "55218494f741e54d6929f57a6de33d85df44008585e5b1fb03f5ead879334e2779c14bed3cc2b2fe42e094a12f83dc10888da769bb05b2c4dabdd9564ba1e4a9"
)

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func refused(t *testing.T, err error, words string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), words) {
		t.Errorf("got %v, want an error with %q", err, words)
	}
}

func TestKeyAsPeopleSaveIt(t *testing.T) {
	for _, c := range []Command{right, `printf %s "$(seq 30)"`, `printf '\357\273\277'; seq 30 | sed 's/$/\r/'`, "echo ' '; seq 30; echo; echo warning >&2",
		`printf '\377\376'; seq 30 | iconv -t UTF-16LE`} {
		if key, err := c.key(t.Context()); err != nil || hex.EncodeToString(key[:]) != golden {
			t.Errorf("%s: %x, %v", c, key, err)
		}
	}
	lower, err1 := Command("printf %x $(seq 30)").key(t.Context())
	upper, err2 := Command("printf %X $(seq 30)").key(t.Context())
	if ok(t, errors.Join(err1, err2)); *lower != *upper {
		t.Error("the case of hexadecimal digits counts")
	}
}

func TestBadCommands(t *testing.T) {
	t.Setenv("KEY", golden)
	for c, words := range map[Command]string{
		"true":         "printed nothing",
		"echo $KEY":    "printed nothing", // the variable would be missing at boot
		"echo hunter2": "at least 32",
		"echo '<html><body>'404 Not Found'</body></html>'":  "other than a key",
		"set -x; key=$(seq -s '' 30); false":                "+ [hidden] + false",
		"echo /srv/keys/production/$(id -u)/alpha-node-key": "other than a key",
		"seq 100000":                       "more than 8192",
		"echo " + golden:                   "contains the key itself",
		"seq 30; echo no host >&2; exit 3": "exit status 3: no host",
		"head -c 32 /dev/urandom | base64": "another key each time",
	} {
		dir := filepath.Join(t.TempDir(), "new")
		refused(t, c.Encrypt(t.Context(), dir), words)
		if _, err := os.Stat(dir); err == nil {
			t.Errorf("%s: the directory was created", c)
		}
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	go cancel(errors.New("stopped"))
	refused(t, Command("sleep 999").Check(ctx, "/"), "stopped")
}

// ext4 is a mounted image.
type ext4 struct {
	t          *testing.T
	image, top string
}

func newExt4(t *testing.T, feature string) ext4 {
	testenv.Root(t, "for loop devices")
	d := ext4{t, filepath.Join(t.TempDir(), "image"), t.TempDir()}
	d.sh(`mkfs.ext4 -q -b 4096 -O ` + feature + ` "$1" 16M; mount -o loop "$1" "$2"`)
	t.Cleanup(func() { d.sh(`umount -l "$2"`) })
	return d
}

func (d ext4) sh(script string) {
	d.t.Helper()
	if out, err := exec.Command("sh", "-ec", script, "sh", d.image, d.top).CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// reboot mounts a copy, because another mount namespace may keep the old file system, and so its keys.
func (d ext4) reboot() {
	d.sh(`sync -f "$2"; cp "$1" "$1.new"; umount -l "$2"; mv "$1.new" "$1"; mount -o loop "$1" "$2"`)
}

func (d ext4) mkdir(name string) string {
	ok(d.t, os.Mkdir(filepath.Join(d.top, name), 0o700))
	return filepath.Join(d.top, name)
}

func TestDataDirectory(t *testing.T) {
	d := newExt4(t, "encrypt")
	dir := filepath.Join(d.top, "lib", "unum")
	open := func(c Command) error { return (&Node{Command: c, Dir: dir}).Open(t.Context()) }
	ok(t, open(right))
	refused(t, open(wrong), "another key") // a new node must not inherit the key of a failed join
	d.sh(`cd "$2"; echo secret-content > lib/unum/secret-name; touch lib/unum/node.json; echo control-content > control`)
	ok(t, open("false")) // a restart needs no key
	refused(t, open(""), "key-command is empty")

	d.reboot()
	if image, _ := os.ReadFile(d.image); bytes.Contains(image, []byte("secret-")) || !bytes.Contains(image, []byte("control-content")) {
		t.Error("the image has the secret, or lacks the control")
	}
	for c, words := range map[Command]string{"": "key-command is empty", "false": "key-command failed", wrong: "another key"} {
		refused(t, open(c), words)
	}
	refused(t, wrong.Check(t.Context(), dir), "another key")
	ok(t, right.Check(t.Context(), dir))
	refused(t, fscrypt.CheckUnlocked(dir), "locked")
	ok(t, open(right))
	d.sh(`grep secret-content "$2/lib/unum/secret-name"`)
}

func TestUnsuitableDirectories(t *testing.T) {
	d := newExt4(t, "encrypt")
	used := d.mkdir("used")
	d.sh(`cd "$2/used"; echo kept > node.json; touch ` + fileMarker) // a plain copy of an encrypted node
	for dir, words := range map[string]string{used: "unencrypted files", d.top: "top directory", newExt4(t, "^encrypt").mkdir("new"): "tune2fs"} {
		refused(t, (&Node{Command: right, Dir: dir}).Open(t.Context()), words)
	}
	d.sh(`grep kept "$2/used/node.json"`)
	refused(t, right.Unlock(t.Context(), used), "no encrypted directory")

	// A directory that another tool unlocks needs no setting.
	foreign := d.mkdir("foreign")
	ok(t, new(fscrypt.Key).Encrypt(foreign))
	for _, dir := range []string{used, foreign} {
		ok(t, (&Node{Dir: dir}).Open(t.Context()))
	}
}

func TestExtraDisk(t *testing.T) {
	d := newExt4(t, "encrypt")
	dir, extra := newExt4(t, "encrypt").mkdir("node"), d.mkdir("unum")
	ok(t, right.Encrypt(t.Context(), dir))
	protect := func(c Command) error {
		return (&Node{Command: c, Dir: dir, Log: slog.New(slog.DiscardHandler)}).Protect(extra)
	}
	refused(t, protect(wrong), "did not print the key") // no command could unlock both directories afterwards
	ok(t, protect(right))
	ok(t, protect("false"))

	d.reboot()
	refused(t, protect(""), "locked")
	refused(t, protect("false"), "did not print the key")
	ok(t, protect(right))
	d.sh(`touch "$2/unum/block"`)
}

func TestLockedParent(t *testing.T) {
	d := newExt4(t, "encrypt")
	ok(t, right.Encrypt(t.Context(), d.mkdir("parent")))
	n := &Node{Command: right, Dir: filepath.Join(d.top, "parent", "node")}
	ok(t, n.Open(t.Context()))
	d.reboot()
	refused(t, fscrypt.CheckUnlocked(n.Dir), "locked")
	ok(t, n.Open(t.Context()))
}

func TestConvert(t *testing.T) {
	d := newExt4(t, "encrypt")
	dir := d.mkdir("node")
	d.sh(`cd "$2/node"; echo kept > node.json; ln node.json link; yes | head -c 7000000 > large`)
	refused(t, right.Encrypt(t.Context(), dir), "the directory is unchanged") // the disk is full
	d.sh(`cd "$2/node"; seq 30 > key; ln -s .. groups`)
	refused(t, Command("cd '"+dir+"' && cat key").Encrypt(t.Context(), dir), "locked after a boot")
	refused(t, right.Encrypt(t.Context(), dir), "would stay unencrypted")
	d.sh(`cd "$2"; rm node/large node/groups; mkdir node.unused; echo stale > node.unused/log`)
	refused(t, right.Encrypt(t.Context(), dir), "an earlier conversion")
	for _, c := range []Command{wrong, right} {
		d.sh(`rm -r "$2/node.unused"`)
		ok(t, c.Encrypt(t.Context(), dir))
		ok(t, c.Encrypt(t.Context(), dir)) // as after the failure of a later directory
		d.reboot()
		refused(t, Command("seq 40").Encrypt(t.Context(), dir), "locked")
		ok(t, c.Unlock(t.Context(), dir))
		ok(t, (&Node{Command: "false", Dir: dir}).Open(t.Context()))
		d.sh(`cd "$2/node"; grep kept link; test link -ef node.json; test ! -e log`)
	}
}
