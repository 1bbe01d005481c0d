package tmpfiles

import (
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
)

func TestAttributesAreCopiedAndACLsRefused(t *testing.T) {
	testenv.Program(t, "setfacl")
	tmp, _ := machine(t)
	write(t, tmp+"/d/", user, 0o755)
	write(t, tmp+"/d/f", user, 0o600)
	const value = "a\x00\xff\n"
	if err := unix.Setxattr(tmp+"/d", "user.x", []byte(value), 0); err == unix.ENOTSUP {
		testenv.Missing(t, "user attributes in %s", tmp)
	}
	must(t, unix.Setxattr(tmp+"/d/f", "user.x", []byte(value), 0))
	carry(t, Choice{UID: user}, first)
	for _, name := range []string{"/d", "/d/f"} {
		buf := make([]byte, 16)
		if n, err := unix.Getxattr(first.dir(tmp)+name, "user.x", buf); err != nil || string(buf[:n]) != value {
			t.Errorf("%s: %q, %v", name, buf, err)
		}
	}
	must(t, exec.Command("setfacl", "-m", "u:55:rw", tmp+"/d/f").Run())
	if _, err := (Choice{UID: user}).Size(); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), "has an ACL") {
		t.Errorf("with an ACL: %v", err)
	}
}
