// Package passwdtest gives a test accounts that only getent knows, as those of a directory service are.
package passwdtest

import (
	"os"
	"os/exec"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// A child writes the script, because a file that this process has had open for writing may fail with ETXTBSY.
const setup = `printf %s "$1" >passwd; printf %s "$2" >group
cat >getent <<END
#!/bin/sh
exec unshare --mount sh -ec 'mount --bind "$PWD/passwd" /etc/passwd; mount --bind "$PWD/group" /etc/group; exec $(command -v getent) -s files "\$@"' sh "\$@"
END
chmod +x getent`

// Directory makes the real getent read these texts in place of /etc/passwd and /etc/group.
func Directory(t *testing.T, passwd, group string) {
	t.Helper()
	testenv.Root(t, "for a mount namespace")
	cmd := exec.Command("sh", "-ec", setup, "sh", passwd, group)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	t.Setenv("PATH", cmd.Dir+":"+os.Getenv("PATH"))
}
