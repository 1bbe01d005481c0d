package shim

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestIsolatedThreadChangesNoFile(t *testing.T) {
	testenv.Root(t, "to mount")
	dir := t.TempDir()
	sh := func(script string) error { // a child has its thread's mounts
		if out, err := exec.Command("sh", "-exc", "cd "+dir+"; "+script).CombinedOutput(); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	}
	server, err := net.Listen("unix", dir+"/socket")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	isolated := func() error {
		if err := setup(); err != nil {
			return err
		}
		if err := sh(`mkdir shared d 'a b,c' private; echo kept | tee f d/f >bound; mount -t tmpfs none shared
			mount --bind d 'a b,c'; mount --bind f bound; mount -t tmpfs -o mode=710,uid=7,noexec none private`); err != nil {
			return err
		}
		if err := isolateMounts(dir + "/shared"); err != nil {
			return err
		}
		c, err := net.Dial("unix", dir+"/socket")
		if err != nil {
			return err
		}
		return errors.Join(c.Close(), unix.Rename(dir+"/d", dir+"/e"), sh(`if echo >bound; then exit 1; fi
			test $(stat -c %d e) = $(stat -c %d e/f); echo >e/f; rm 'a b,c/f'; rm /..$PWD/f; touch new shared/f; rm $(mktemp); echo >/dev/null
			test $(stat -c %a:%u private) = 710:7; cp /bin/true private; ! private/true`))
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with its mounts
		done <- isolated()
	}()
	if err := errors.Join(<-done, sh(`test "$(cat f d/f | xargs)" = "kept kept"`)); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir + "/new"); !os.IsNotExist(err) {
		t.Errorf("a new file: %v", err)
	}
}
