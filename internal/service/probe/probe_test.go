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

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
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
		dial := func(context.Context, ids.Job, uint16) (net.Conn, error) { return net.Dial("tcp", c.addr) }
		err := Config{Dial: dial}.check(ctx, &endpoints.Replica{Ports: []servicestate.Port{{Public: 1, Target: 80}}, Health: c.path})
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%q: got %v, want %s", c.path, err, c.want)
		}
	}
}

func TestOnlyADoubtfulPortIsDialed(t *testing.T) {
	for _, c := range []struct {
		path           string
		accepts, dials bool
	}{{"", true, false}, {"", false, true}, {"/", true, true}} {
		cfg := Config{
			Dial:    func(context.Context, ids.Job, uint16) (net.Conn, error) { return nil, errors.New("dialed") },
			Accepts: func(ids.Job, uint16) bool { return c.accepts },
		}
		if err := cfg.check(t.Context(), &endpoints.Replica{Ports: []servicestate.Port{{Target: 80}}, Health: c.path}); (err != nil) != c.dials {
			t.Errorf("%+v: %v", c, err)
		}
	}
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
