package s3

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
)

// stall sends the header of a deletion, and returns when the server waits for the body or has refused it.
func (f fixture) stall(status int, framing string) net.Conn {
	f.Helper()
	r := f.request("POST /b?delete", "", "X-Amz-Content-Sha256: UNSIGNED-PAYLOAD")
	conn, err := net.Dial("tcp", r.Host)
	f.check(err)
	f.Cleanup(func() { conn.Close() })
	fmt.Fprintf(conn, "POST /b?delete HTTP/1.1\r\nHost: %s\r\nExpect: 100-continue\r\n", r.Host)
	f.check(r.Header.Write(conn))
	fmt.Fprintf(conn, "%s\r\n\r\n", framing)
	resp, err := http.ReadResponse(bufio.NewReader(conn), r)
	f.check(err)
	if resp.StatusCode != status {
		f.Fatalf("%s, with %s: status %d, want %d", f.user, framing, resp.StatusCode, status)
	}
	return conn
}

func TestXMLRequestsShareABudget(t *testing.T) {
	f := setUp(t)
	const deletion = "<Delete><Object><Key>k</Key></Object></Delete>"
	largest := fmt.Sprint("Content-Length: ", maxXML)
	first := f.stall(http.StatusContinue, largest)
	f.stall(http.StatusServiceUnavailable, largest)
	f.stall(http.StatusServiceUnavailable, "Transfer-Encoding: chunked")
	f.stall(http.StatusBadRequest, largest+"0") // a retry would not help
	f.want("200", "POST /b?delete", deletion)
	f.as("bob").stall(http.StatusContinue, largest).Close()

	// Both a failed and a successful request return their memory.
	first.Close()
	f.awaitIdle()
	f.want("200", "POST /b?delete", deletion+strings.Repeat(" ", maxXML-len(deletion)))
	f.awaitIdle()
	f.stall(http.StatusContinue, largest)
}

func TestXMLBudgetOfAllUsers(t *testing.T) {
	b := xmlBudget{users: map[uint32]int64{}}
	const full = maxXMLMemory / maxUserXMLMemory
	for uid := range uint32(full + 1) {
		if err := b.reserve(uid, maxUserXMLMemory); (err != nil) != (uid == full) {
			t.Fatalf("user %d: %v", uid, err)
		}
	}
	b.release(0, maxUserXMLMemory)
	if err := b.reserve(full, maxUserXMLMemory); err != nil || len(b.users) != full {
		t.Errorf("after a release: %v, with %d users", err, len(b.users))
	}
}
