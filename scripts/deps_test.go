// Package scripts tests the scripts of this directory.
package scripts

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestDeps lets the script meet a bare machine: what it asks apt-get for, and whether it
// ends well where that fails.
func TestDeps(t *testing.T) {
	for _, c := range []struct {
		name, args, has, require, uid string
		broken, noCRIU                bool
		want, not                     string
		ok                            bool
	}{
		{name: "to build", uid: "0", want: "iproute2", not: "rclone", ok: true},
		{name: "to test, as root", args: "test", uid: "0", want: "iproute2 rclone", not: "stress-ng", ok: true},
		{name: "no network, only tests lack something", args: "test", has: "all", uid: "0", broken: true, want: "rclone", ok: true},
		{name: "the same in CI", args: "test", has: "all", require: "1", uid: "0", broken: true, want: "rclone"},
		{name: "no network, to build", uid: "0", broken: true, want: "iproute2"},
		{name: "a user, only tests lack something", args: "test", has: "all", uid: "1000", not: "rclone", ok: true},
		{name: "no CRIU", args: "test", uid: "0", noCRIU: true, want: "CRIU rclone", ok: true},
		{name: "no CRIU, to build", uid: "0", noCRIU: true, not: "CRIU", ok: true},
		{name: "CRIU is there", args: "test", uid: "0", not: "CRIU", ok: true},
		{name: "no CRIU, no network", args: "test", has: "all", uid: "0", noCRIU: true, broken: true, want: "CRIU rclone", ok: true},
		{name: "no CRIU, no network, in CI", args: "test", require: "1", uid: "0", noCRIU: true, broken: true, want: "CRIU", not: "rclone"},
		{name: "no CRIU, a user", args: "test", has: "all", uid: "1000", noCRIU: true, not: "CRIU", ok: true},
		{name: "for other kernels", args: "kernels", uid: "0", noCRIU: true, want: "CRIU qemu-system-x86 kmod busybox-static debian-archive-keyring", not: "rclone", ok: true},
		{name: "for other kernels, no network", args: "kernels", has: "all", uid: "0", broken: true, want: "kmod"},
		{name: "a user, to build", uid: "1000", not: "iproute2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			// A tree of its own, in which the script meets a stand-in for CRIU's installer.
			tree := t.TempDir()
			bin, asked := filepath.Join(tree, "bin"), filepath.Join(tree, "asked")
			if err := errors.Join(os.Mkdir(bin, 0o755), os.MkdirAll(tree+"/internal/job/migrate/criu", 0o755), os.CopyFS(tree+"/scripts", os.DirFS("."))); err != nil {
				t.Fatal(err)
			}
			program := func(name, text string) {
				if err := os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+text+"\n"), 0o755); err != nil {
					t.Fatal(err)
				}
			}
			program("id", "echo "+c.uid)
			code := map[bool]string{true: "exit 100"}[c.broken]
			program("apt-get", `echo "$@" >> `+asked+"\n"+`[ "$1" = update ] || `+"{ :; "+code+"\n}")
			program("../internal/job/migrate/criu/install.sh", `[ "$1" = --found ] && exit `+map[bool]string{false: "0", true: "1"}[c.noCRIU]+"\necho CRIU >> "+asked+"\n"+code)
			if c.has != "" {
				for _, p := range strings.Fields("ip nft mkfs.ext4 nsenter python3 pgrep setfacl vi less curl runc busybox tini-static") {
					program(p, "")
				}
			}
			cmd := exec.Command("/bin/sh", append([]string{tree + "/scripts/deps"}, strings.Fields(c.args)...)...)
			cmd.Env = []string{"PATH=" + bin, "UNUM_TEST_REQUIRE=" + c.require}
			out, err := cmd.CombinedOutput()
			if (err == nil) != c.ok {
				t.Errorf("%v: %s", err, out)
			}
			b, _ := os.ReadFile(asked) // none: nothing was asked for
			for _, p := range strings.Fields(c.want) {
				if !strings.Contains(string(b), p) {
					t.Errorf("it does not ask for %s: %s", p, b)
				}
			}
			if c.not != "" && strings.Contains(string(b), c.not) {
				t.Errorf("it asks for %s: %s", c.not, b)
			}
		})
	}
}
