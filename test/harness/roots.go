package harness

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// RootWith makes a root with the tools for accounts and owners, and runs a script in it.
func RootWith(t *testing.T, script string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "root")
	OnMachine(t, `umask 022; mkdir "$1"; cd "$1"; mkdir bin etc home; PATH=$PATH:/usr/sbin
		for p in sh cat id rm ls mv stat mkdir chown chmod sleep setpriv setfacl getfacl useradd userdel groupadd groupdel; do
			p=$(which $p); cp $p bin
			cp --parents -nL $(ldd $p | grep -o '/[^ ]*') .
		done
		echo root:x:0:0::/:/bin/sh > etc/passwd; echo root:x:0: > etc/group; echo USERGROUPS_ENAB yes > etc/login.defs
		PATH=$PATH:/bin chroot . sh -ec "$2"`, dir, script)
	return dir
}

// SmallRoot makes a root of a few of this machine's programs, with a user and a program
// that the machine lacks. Its name has what mount options and flags take for syntax.
func SmallRoot(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), `a root, b:c=d\e`)
	OnMachine(t, `umask 022; mkdir "$1"; cd "$1"; mkdir bin etc home
		for p in sh cat id rm; do
			p=$(which $p); cp $p bin
			cp --parents -L $(ldd $p | grep -o '/[^ ]*') .
		done
		printf 'root:x:0:0::/:/bin/sh\nzora:x:4711:4711::/home:/bin/sh\n' > etc/passwd
		printf '#!/bin/sh\ncat /proc/sys/kernel/hostname\n' > bin/only-there; chmod +x bin/only-there
		echo old > home/old; ln -s /nowhere/hosts etc/hosts`, dir)
	return dir
}

// FetchSource has apt fetch a Debian source package into a directory, by the machine's own
// mirror and keys, and without a change to its lists.
const FetchSource = `set -e
mkdir -p apt/parts apt/lists/partial
sed 's/^Types:.*/Types: deb-src/' /etc/apt/sources.list.d/debian.sources > apt/parts/source.sources
apt() { apt-get -q -o Dir::Etc::SourceList=/dev/null -o Dir::Etc::SourceParts="$PWD/apt/parts" -o Dir::State::Lists="$PWD/apt/lists" -o APT::Sandbox::User=root "$@"; }
apt update
apt source --download-only "$1"
rm -r apt`

// HomeLab is a cluster in which n1 has this machine's files, and the other nodes may have hardly any.
type HomeLab struct {
	*Cluster
	Home string // a directory of n1's, which user 4711 has
}

// At runs a script at n1 in the home directory. $away runs a command on n2.
func (c HomeLab) At(script string) (string, int) {
	return c.Sh("n1", fmt.Sprintf(`cd %[1]s; PATH=%[1]s/bin:/usr/bin:/bin; away="unum run --not-on n1,n3"; %s`, c.Home, script))
}

// Says checks that a script of At succeeds and prints want.
func (c HomeLab) Says(script, want string) {
	c.T.Helper()
	if got, code := c.At(script); got != want || code != 0 {
		c.T.Errorf("%s: code %d, %q; want %q", script, code, got, want)
	}
}

// Fails checks that a script of At ends with an exit code, and that its output contains want.
func (c HomeLab) Fails(script string, code int, want string) {
	c.T.Helper()
	if got, is := c.At(script); is != code || !strings.Contains(got, want) {
		c.T.Errorf("%s: code %d, %q; want %d, %q", script, is, got, code, want)
	}
}
