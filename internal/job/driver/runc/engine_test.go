package runc

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
)

// A client that connects between two daemons is served by the second.
func TestEngineSocketOutlivesItsServer(t *testing.T) {
	for _, user := range []idmap.IDs{{}, ana} {
		t.Run(fmt.Sprint(user.UID), func(t *testing.T) {
			const curl = "/usr/bin/curl"
			testenv.Program(t, curl)
			r := newRig(t, user)
			r.sh(fmt.Sprintf(`cd %s; cp -Lu --parents %s $(ldd %[2]s | grep -o '/[^ ]* ') .; chown -hR %d:%d .`, r.imageDir(), curl, user.UID, user.GID))
			o := container.Options{Confined: true, User: "web", ReadOnly: true, EngineSockets: []string{"/var/run/docker.sock", "/s"}}
			j := r.start(o, "for s in /var/run/docker.sock /s; do "+curl+" -sS --unix-socket $s http://docker/; done")
			for _, answer := range []string{"first ", "second"} {
				link, err := j.Monitor(t.Context())
				r.must(err)
				listener, err := monitor.EngineListener(link)
				r.must(err)
				link.Close()
				listener.(*net.UnixListener).SetDeadline(time.Now().Add(time.Minute))
				conn, err := listener.Accept()
				r.must(err)
				listener.Close()
				io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n"+answer)
				io.Copy(io.Discard, conn)
				conn.Close()
			}
			j.wait()
			r.same(strings.TrimSpace(j.output("out")+j.output("err")), "first second")
		})
	}
}

func TestEngineSocketBelongsToTheContainersUser(t *testing.T) {
	for _, user := range []idmap.IDs{{}, ana} {
		t.Run(fmt.Sprint(user.UID), func(t *testing.T) {
			r := newRig(t, user)
			for want, o := range map[string]container.Options{
				"0:0 660":   {},
				"33:34 660": {User: "web"},
				"0:8 660":   {GroupAdd: []string{"mail", "7"}},
				"33:7 660":  {User: "web", GroupAdd: []string{"7"}},
			} {
				o.Confined, o.EngineSockets = true, []string{"/s"}
				r.prints(o, "stat -c '%u:%g %a' /s", want)
			}
		})
	}
}
