package runc

import (
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
)

// Without runc, a container runs like any job with an image.
func TestRootOfAJobWithAnImage(t *testing.T) {
	const script = "id -u; id -g; mkdir /new && ln -s new /link && touch /tmp/f && ln /tmp/f /link/f && rm /setid && ls /new; "
	r, root := newRig(t, ana), newRig(t, idmap.IDs{})
	t.Setenv(Env, "/nonexistent")
	r.prints(options{}, script+"mv /etc /old || mv /run /old || rmdir /tmp || chmod 777 / || ls /.unum-layer || echo guarded; stat -fc %T /dev/shm; test -s /etc/hosts && ls -d /.[a-z]*",
		"4001 4100 f guarded tmpfs /.unum-layer")
	root.prints(options{}, script, "0 0 f")
	root.image.UserName, root.image.User = "1001", idmap.IDs{UID: 1001, GID: 1001} // as release 0.4 stored it
	root.prints(options{}, script, "1001 0")
}
