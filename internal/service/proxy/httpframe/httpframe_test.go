package httpframe

import (
	"slices"
	"strings"
	"testing"
)

const (
	get    = "GET / HTTP/1.1|Host: a||"
	ok     = "HTTP/1.1 200 OK|Content-Length: 2||hi"
	chunks = "Transfer-Encoding: chunked||5;x=y|0|||A|0123456789|0|Sum: 1||"
)

// The client and the server take turns. | is the end of a line.
var exchanges = []struct {
	name  string
	idle  bool
	turns []string
}{
	{"plain", true, []string{get, ok}},
	{"bodies", true, []string{"PUT / HTTP/1.1|content-LENGTH:4||||", "HTTP/1.1 201|Content-Length: 0||"}},
	{"chunks", true, []string{"POST / HTTP/1.1|" + chunks, "HTTP/1.1 200 OK|" + chunks}},
	{"head", true, []string{"HEAD / HTTP/1.1||", "HTTP/1.1 200 OK|Content-Length: 9||"}},
	{"not modified", true, []string{get, "HTTP/1.1 304 x|Content-Length: 9||"}},
	{"continue", true, []string{"PUT / HTTP/1.1|Content-Length: 1||", "HTTP/1.1 100 Continue||", "x", ok}},
	{"early response", false, []string{"PUT / HTTP/1.1|Content-Length: 1||", ok, "x"}},
	{"pipelined", false, []string{get + get, ok}},
	{"upgrade", false, []string{get, "HTTP/1.1 101 x||" + ok}},
	{"connect", false, []string{"CONNECT a:1 HTTP/1.1||", ok}},
	{"until closed", false, []string{get, "HTTP/1.1 200 OK||"}},
	{"close", false, []string{get, "HTTP/1.1 204 x|Connection: Close||"}},
	{"old client", false, []string{"GET / HTTP/1.0||", ok}},
	{"two lengths", false, []string{get, "HTTP/1.1 200 OK|Content-Length: 0|" + chunks}},
	{"odd field", false, []string{"PUT / HTTP/1.1|Content-Length : 1||", ok}},
	{"signed length", false, []string{get, "HTTP/1.1 200 OK|Content-Length: +0||"}},
	{"authenticated connection", false, []string{"GET / HTTP/1.1|Authorization: NTLM x||", ok}},
	{"long line", false, []string{"GET /" + strings.Repeat("a", maxLine) + " HTTP/1.1||", ok}},
	{"server first", false, []string{"", ok, get, ok}},
	{"redis", false, []string{"GET a|", "$-1|"}},
}

func wire(s string) []byte { return []byte(strings.ReplaceAll(s, "|", "\r\n")) }

// play feeds the turns in pieces, and counts after how many the connection was idle.
func play(t *Tracker, size int, turns ...string) (idle int) {
	for i, turn := range turns {
		for piece := range slices.Chunk(wire(turn), size) {
			if i%2 == 0 {
				t.Request(piece)
			} else {
				t.Response(piece)
			}
			if t.Idle() {
				idle++
			}
		}
	}
	return idle
}

func TestIdleOnlyAfterTheLastByte(t *testing.T) {
	for _, c := range exchanges {
		for _, size := range []int{1, 2, 7, 1 << 20} {
			var tr Tracker
			for range 2 {
				if n := play(&tr, size, c.turns...); tr.Idle() != c.idle || n > 1 || n == 1 && !c.idle {
					t.Errorf("%s in pieces of %d: idle %d times, and at the end: %v", c.name, size, n, tr.Idle())
				}
			}
		}
	}
}

func TestEndOfFinalHeader(t *testing.T) {
	var tr Tracker
	tr.Request(wire(get))
	b := wire("HTTP/1.1 103 Hints||" + ok)
	if at := tr.Response(b); at != len(b)-len("\r\nhi") {
		t.Errorf("offset %d in %q", at, b)
	}
}

// FuzzTracker checks that the result does not depend on how the bytes arrive.
func FuzzTracker(f *testing.F) {
	for _, c := range exchanges {
		f.Add(c.turns[0], c.turns[1], uint8(2))
	}
	f.Fuzz(func(t *testing.T, request, response string, size uint8) {
		var whole, pieces Tracker
		play(&whole, 1<<30, request, response)
		if play(&pieces, int(size)+1, request, response); whole.Idle() != pieces.Idle() {
			t.Errorf("idle: %v, but in pieces %v", whole.Idle(), pieces.Idle())
		}
	})
}
