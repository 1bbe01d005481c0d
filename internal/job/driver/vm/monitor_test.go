package vm

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"
)

// ask sends a command to a peer that answers with the given bytes, in which ID stands for the command's.
func ask(t *testing.T, answer []byte, hangUp bool) error {
	dir := t.TempDir()
	l, err := withSocket(dir, monitorSocket, func(a *net.UnixAddr) (*net.UnixListener, error) { return net.ListenUnix("unix", a) })
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	defer l.Close()
	conn, err := dial(dir, monitorSocket)
	if err != nil {
		t.Fatal(err)
	}
	peer, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	go func() {
		var request struct{ ID uint64 }
		json.NewDecoder(peer).Decode(&request)
		if peer.Write(bytes.ReplaceAll(answer, []byte("ID"), fmt.Append(nil, request.ID))); hangUp {
			peer.Close()
		}
	}()
	return newMonitor(conn, nil).call(t.Context(), "query-migrate", nil, new(progress))
}

func TestMonitorBounds(t *testing.T) {
	if err := ask(t, make([]byte, 2*maxMessage), false); err != errGone {
		t.Errorf("an endless line: %v", err)
	}
	if err := ask(t, []byte("rest}\n"+`{"id":1,"error":{}}`+"\n"+strings.Repeat(`{"id":ID,"return":{}}`+"\n", 3)), false); err != nil {
		t.Errorf("old and repeated answers: %v", err)
	}
}

func FuzzMonitor(f *testing.F) {
	f.Add([]byte(`{"event":"STOP","timestamp":{"seconds":-1}}` + "\n" + `{"id":ID,"return":[]}`))
	f.Add([]byte(`{"id":ID,"error":{"desc":"` + strings.Repeat(`\u001b[2Jé`, 500) + `"}}`))
	f.Fuzz(func(t *testing.T, answer []byte) {
		text := fmt.Sprint(ask(t, answer[:min(len(answer), 8<<10)], true))
		if len(text) > 3*maxText || !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl) {
			t.Errorf("%q", text)
		}
	})
}
