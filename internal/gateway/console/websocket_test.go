package console

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/coder/websocket"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/api"
)

// execService describes each message that it gets, and floods on the input "flood". test/console has real containers.
type execService struct {
	api.UnimplementedServicesServer
	running atomic.Int32
}

const floodPiece = 16 << 10

func (s *execService) Exec(stream api.Services_ExecServer) error {
	s.running.Add(1)
	defer s.running.Add(-1)
	return each(stream.Recv, func(in *api.ExecInput) error {
		text := fmt.Sprintf("%dx%d %s", in.Columns, in.Rows, in.Data)
		switch {
		case in.Start.GetService() == "foreign":
			return errs.E(errs.Permission, "", "", "it belongs to another user")
		case in.Start != nil:
			text += fmt.Sprint(api.Peer(stream.Context()).UID, " ", in.Start.Service, in.Start.Argv, in.Start.User)
		case string(in.Data) == "exit":
			return stream.Send(&api.ExecOutput{Code: 3})
		case string(in.Data) == "flood":
			go func() {
				for stream.Send(&api.ExecOutput{Fd: 1, Data: make([]byte, floodPiece)}) == nil {
				}
			}()
			return nil
		}
		return stream.Send(&api.ExecOutput{Fd: 1, Data: []byte(text)})
	})
}

// page is the browser's end of a WebSocket.
type page struct {
	*visitor
	conn *websocket.Conn
}

const terminalPath = "/api/services/web/terminal?rows=24&columns=80&command=top+-b&user=ana"

func (v *visitor) dial(path, origin, token string) (page, int) {
	v.t.Helper()
	options := &websocket.DialOptions{HTTPClient: v.client, HTTPHeader: http.Header{}, Subprotocols: []string{socketProtocol, tokenPrefix + token}}
	if origin != "" {
		options.HTTPHeader.Set("Origin", origin)
	}
	conn, resp, err := websocket.Dial(v.t.Context(), v.base+path, options)
	if resp == nil {
		v.t.Fatal(err)
	} else if err == nil {
		v.t.Cleanup(func() { conn.CloseNow() })
	}
	return page{v, conn}, resp.StatusCode
}

func (v *visitor) open(path string) page {
	v.t.Helper()
	p, status := v.dial(path, v.base, v.token)
	if status != http.StatusSwitchingProtocols || p.conn.Subprotocol() != socketProtocol {
		v.t.Fatalf("%s: status %d", path, status)
	}
	return p
}

// terminal returns a page whose command has started.
func (v *visitor) terminal() page {
	v.t.Helper()
	p := v.open(terminalPath)
	p.expect(`{"open":true}`)
	p.expect("web[top -b]ana")
	return p
}

func (p page) send(kind websocket.MessageType, text string) {
	p.t.Helper()
	p.must(p.conn.Write(p.t.Context(), kind, []byte(text)))
}

func (p page) expect(part string) {
	p.t.Helper()
	if _, got, err := p.conn.Read(p.t.Context()); err != nil || !strings.Contains(string(got), part) {
		p.t.Fatalf("got %.80q (%v), want %q", got, err, part)
	}
}

func TestWebSocketsNeedOriginAndSession(t *testing.T) {
	v := newRig(t).visitor(1000)
	for _, path := range []string{terminalPath, "/api/vms/box/screen"} {
		for _, c := range []struct {
			origin, token string
			want          int
		}{
			{"", v.token, 403},
			{"null", v.token, 403},
			{"http://other.example", v.token, 403},
			{"http://127.0.0.1:1", v.token, 403},
			{strings.Replace(v.base, "http", "https", 1), v.token, 403},
			{v.base, "", 401},
			{v.base, v.invite(1000).token, 401}, // a link is not a session
			{v.base, v.token, 101},
		} {
			if _, status := v.dial(path, c.origin, c.token); status != c.want {
				t.Errorf("%s %v: status %d", path, c, status)
			}
		}
	}
}

func TestTerminalRelays(t *testing.T) {
	v := newRig(t).visitor(1000)
	p := v.open(terminalPath)
	p.expect(`{"open":true}`)
	p.expect("80x24 1000 web[top -b]ana")
	p.send(websocket.MessageBinary, "\xff{}")
	p.expect("0x0 \xff{}")
	p.send(websocket.MessageText, `{"shown":5}`)
	p.send(websocket.MessageText, `{"rows":50,"columns":132}`)
	p.expect("132x50 ")
	p.send(websocket.MessageBinary, "exit")
	p.expect("exit code 3")

	p = v.open("/api/services/foreign/terminal?rows=1&columns=1")
	p.expect(`{"open":true}`)
	p.expect(`{"error":"it belongs to another user"}`)
	v.open("/api/services/web/terminal?rows=65536&columns=1").expect("size is missing or invalid")
}

func TestTerminalEnds(t *testing.T) {
	for name, end := range map[string]func(page){
		"closed page":   func(p page) { p.conn.CloseNow() },
		"logout":        func(p page) { p.want(http.StatusOK, "POST /api/logout", "") },
		"disabled user": func(p page) { p.disabled.Store(true); p.sweep() },
		"expiry":        func(p page) { p.advance(sessionLife); p.sweep() },
		"shutdown":      func(p page) { p.stop() },
		"bad control":   func(p page) { p.send(websocket.MessageText, `{"rows":-1}`) },
		"long message": func(p page) {
			p.conn.Write(p.t.Context(), websocket.MessageBinary, make([]byte, maxSocketMessage+1)) // the server may close first
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := newRig(t).visitor(1000).terminal()
			end(p)
			testenv.Await(t, "the command is hung up", func() bool { return p.daemon.exec.running.Load() == 0 })
			for err := error(nil); err == nil; { // the page must learn of it too
				_, _, err = p.conn.Read(t.Context())
			}
			testenv.Await(t, "the terminal no longer counts", func() bool { return p.openWebSockets() == 0 })
		})
	}
}

func (r *rig) openWebSockets() (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, count := range r.webSockets {
		n += count
	}
	return n
}

func TestWebSocketsAreBounded(t *testing.T) {
	r := newRig(t)
	var last page
	for uid := range uint32(maxWebSockets / maxUserWebSockets) {
		v := r.visitor(1000 + uid)
		for range maxUserWebSockets {
			last = v.terminal()
		}
		r.visitor(1000 + uid).open(terminalPath).expect("you already have") // in another session
	}
	v := r.visitor(2000)
	v.open("/api/vms/box/screen").expect("this console already has")
	last.conn.CloseNow()
	testenv.Await(t, "a place is free", func() bool { return r.openWebSockets() < maxWebSockets })
	v.terminal()
}

func TestTerminalWaitsForThePage(t *testing.T) {
	p := newRig(t).visitor(1000).terminal()
	p.send(websocket.MessageBinary, "flood")
	for range 2 {
		for range maxUnshown / floodPiece {
			p.expect("\x00")
		}
		p.send(websocket.MessageText, fmt.Sprintf(`{"shown":%d}`, maxUnshown))
	}
	for range maxUnshown / floodPiece {
		p.expect("\x00")
	}
	// A server that had sent more would have done so before it learns of the logout.
	p.want(http.StatusOK, "POST /api/logout", "")
	if kind, data, err := p.conn.Read(t.Context()); err == nil && kind == websocket.MessageBinary {
		t.Errorf("%d bytes beyond the window", len(data))
	}
}
