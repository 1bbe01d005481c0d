package inspect

import (
	"net"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestSSSDDoesNotTieAJob(t *testing.T) {
	dir := machine(t)
	defer func(caches, socket string) { sssdCaches, sssdSocket = caches, socket }(sssdCaches, sssdSocket)
	sssdCaches, sssdSocket = dir, dir+"/nss"
	l, err := net.Listen("unix", sssdSocket)
	must(t, err)
	defer l.Close()
	j := start(t, dir, "read=@/a dial-unix=@/nss")
	conn, err := l.Accept()
	must(t, err)
	s := take(t, j)
	i := slices.IndexFunc(s.Files, func(f File) bool { return string(f.Path) == dir+"/a" })
	if len(s.Reset) != 1 || s.Tied != "" || i < 0 || s.Files[i].Place != Copied || !s.Files[i].Nameless {
		t.Errorf("%+v", s)
	}
	_, err = conn.Write([]byte("an answer"))
	if _, refused := Take(j, true); err != nil || !errs.Has(refused, errs.Busy) {
		t.Errorf("with an unread answer: %v, %v", refused, err)
	}
	must(t, conn.Close())
	if s := take(t, j); len(s.Reset) != 0 { // CRIU restores a closed connection itself
		t.Error(s.Reset)
	}
}
