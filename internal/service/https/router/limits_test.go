package router

import (
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

func (r *rig) awaitNoRequests() {
	r.t.Helper()
	b := &r.last.Load().router.budget
	testenv.Await(r.t, "no request is in progress", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		return len(b.byClient)+len(b.byHost) == 0
	})
}

func TestUndeliveredResponsesCount(t *testing.T) {
	r := newRig(t, 2, func(rt *Router) { rt.budget.free = 5 * requestMemory })
	r.transport.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 1}
	r.deploy(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "small") })
	unread := []*http.Response{must(r.post(site, nil)), must(r.post(site, nil))}
	r.want("error", site, nil)
	r.want("503 too many", "http://shop.test", nil)
	b, other := &r.last.Load().router.budget, netip.MustParseAddr("192.0.2.1")
	if !b.take(other, "blog.test", requestMemory) {
		t.Fatal("another client of another host is refused")
	}
	b.release(other, "blog.test", requestMemory)
	for _, resp := range unread {
		resp.Body.Close()
	}
	r.awaitNoRequests()
}

func TestStalledClientsAreCutOff(t *testing.T) {
	for _, major := range []int{1, 2} {
		r := newRig(t, major, func(rt *Router) { rt.stall = 300 * time.Millisecond })
		ended := make(chan bool, 2)
		r.deploy(func(w http.ResponseWriter, q *http.Request) {
			_, err := io.Copy(io.Discard, q.Body)
			for buf := make([]byte, bufferSize); err == nil; {
				_, err = w.Write(buf)
			}
			ended <- true
		})
		body, send := io.Pipe()
		defer send.Close()
		go r.post(site, io.MultiReader(strings.NewReader("begun"), body))
		unread, err := r.post(site, nil)
		testenv.Await(t, "the download and the upload end", func() bool { return len(ended) == 2 })
		r.awaitNoRequests()
		if got := outcome(unread, err); !strings.HasPrefix(got, "error") {
			t.Errorf("HTTP/%d: the download looks complete", major)
		}
	}
}
