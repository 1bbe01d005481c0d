package probe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

func TestCheck(t *testing.T) {
	ctx, expire := context.WithCancel(t.Context())
	defer expire()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Host + r.RequestURI {
		case "localhost:80/ok?deep=1":
		case "localhost:80/redirect":
			http.Redirect(w, r, "/broken", http.StatusFound)
		case "localhost:80/endless":
			for err := error(nil); err == nil; {
				_, err = w.Write(make([]byte, 4096))
			}
		case "localhost:80/header":
			w.Header().Set("X", strings.Repeat("x", 2*maxResponse))
		case "localhost:80/silent":
			expire()
			<-r.Context().Done()
		default:
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer server.Close()
	open := server.Listener.Addr().String()
	for _, c := range []struct{ addr, path, want string }{
		{open, "", "<nil>"}, {testenv.Address(t), "", "nothing listens on its port 80"},
		{open, "/ok?deep=1", "<nil>"}, {open, "/redirect", "<nil>"}, {open, "/endless", "<nil>"},
		{open, "/broken", "status 503"}, {open, "/header", "no valid HTTP response"}, {open, "/a\r\nX: y", "not valid"},
		{open, "/silent", "no response within"},
	} {
		dial := func(context.Context, ids.Job, jobnet.Call) (net.Conn, error) { return net.Dial("tcp", c.addr) }
		unknown := func(ids.Job) (map[uint16]bool, error) { return nil, errors.ErrUnsupported }
		err := Config{Dial: dial, Listening: unknown}.check(ctx, &endpoints.Replica{Ports: []servicestate.Port{{Public: 1, Target: 80}}, Health: c.path})
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%q: got %v, want %s", c.path, err, c.want)
		}
	}
}

func TestDefaultCheckNeverConnects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{
			Dial:      func(context.Context, ids.Job, jobnet.Call) (net.Conn, error) { return nil, errors.New("dialed") },
			Listening: func(ids.Job) (map[uint16]bool, error) { return map[uint16]bool{80: true, 81: false}, nil },
		}
		type ports = []servicestate.Port
		for _, c := range []struct {
			endpoints.Replica
			want string
		}{
			{endpoints.Replica{Ports: ports{{Target: 53, UDP: true}, {Target: 80}}}, "<nil>"},
			{endpoints.Replica{Ports: ports{{Target: 53, UDP: true}}}, "<nil>"},
			{endpoints.Replica{Ports: ports{{Target: 81}}}, "does not accept"},
			{endpoints.Replica{Ports: ports{{Target: 443}, {Target: 80}}}, "nothing listens on its port 443"},
			{endpoints.Replica{Ports: ports{{Target: 443}, {Target: 80}}, AnyPort: true}, "<nil>"},
			{endpoints.Replica{Ports: ports{{Target: 53}, {Target: 53, UDP: true}}, AnyPort: true}, "<nil>"},
			{endpoints.Replica{Ports: ports{{Target: 53}}, AnyPort: true}, "nothing listens on its port 53"},
			{endpoints.Replica{Hosts: []servicestate.Host{{Port: 82}}}, "nothing listens on its port 82"},
			{endpoints.Replica{Ports: ports{{Target: 80}}, Health: "/"}, "dialed"},
		} {
			if err := cfg.check(t.Context(), &c.Replica); !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("%+v: %v", c, err)
			}
		}
	})
}

func TestOnlyFailuresInARowCount(t *testing.T) {
	const checks, want = "-+--+---+", "-++++++-+"
	var r result
	for i, c := range checks {
		r.note(map[rune]error{'-': errors.New("no")}[c])
		if r.healthy != (want[i] == '+') || r.healthy != (r.why == "") {
			t.Errorf("after %s: %+v", checks[:i+1], r)
		}
	}
}
