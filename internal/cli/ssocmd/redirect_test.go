package ssocmd

import (
	"io"
	"net"
	"net/http"
	"os/signal"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

// occupy returns a listener, and a redirect address with its port.
func occupy(t *testing.T) (net.Listener, string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l, "http://" + l.Addr().String() + "/login"
}

func TestBrowserDeliversOnlyItsOwnLogin(t *testing.T) {
	l, redirect := occupy(t)
	l.Close()
	printed, out := io.Pipe()
	result := make(chan string)
	go func() {
		response, err := awaitRedirect(t.Context(), "link", redirect, "mine", strings.NewReader(""), out)
		out.Close()
		if err != nil {
			response = err.Error()
		}
		result <- response
	}()
	printed.Read(make([]byte, 1)) // the listener precedes the link
	go io.Copy(io.Discard, printed)
	for _, rest := range []string{"?code=1&state=other", "?code=1", "/x?code=1&state=mine", "?code=2&state=mine"} {
		resp, err := http.Get(redirect + rest)
		if err != nil {
			t.Fatal(err)
		}
		if resp.Body.Close(); (resp.StatusCode == http.StatusOK) != strings.Contains(rest, "code=2") {
			t.Errorf("%s: status %d", rest, resp.StatusCode)
		}
	}
	if got := <-result; got != "code=2&state=mine" {
		t.Errorf("response %q", got)
	}
	if _, err := http.Get(redirect); err == nil {
		t.Error("the listener has outlasted the login")
	}
}

func TestPastingWorksWithoutThePort(t *testing.T) {
	_, redirect := occupy(t)
	wrong := "\nnonsense%\nhttps://provider/authorize?state=mine\n" + redirect + "?code=1&state=other\n"
	got, err := awaitRedirect(t.Context(), "link", redirect, "mine", strings.NewReader(wrong+" "+redirect+"?code=2&state=mine#\r\n"), io.Discard)
	if got != "code=2&state=mine" || err != nil {
		t.Errorf("response %q, %v", got, err)
	}
	if _, err := awaitRedirect(t.Context(), "link", redirect, "mine", strings.NewReader(wrong), io.Discard); !errs.Has(err, errs.Unavailable) {
		t.Errorf("with neither the port nor an address: %v", err)
	}
}

// backgroundTerminal fails its first read, as a terminal does while the reader is in the background and ignores SIGTTIN.
type backgroundTerminal struct {
	io.Reader
	foreground bool
}

func (b *backgroundTerminal) Read(p []byte) (int, error) {
	if !signal.Ignored(syscall.SIGTTIN) {
		return 0, io.EOF // a real terminal would stop the process
	}
	if !b.foreground {
		b.foreground = true
		return 0, syscall.EIO
	}
	return b.Reader.Read(p)
}

func TestLoginInTheBackground(t *testing.T) {
	_, redirect := occupy(t)
	in := &backgroundTerminal{Reader: strings.NewReader(redirect + "?code=1&state=mine\n")}
	if got, err := awaitRedirect(t.Context(), "link", redirect, "mine", in, io.Discard); got != "code=1&state=mine" || err != nil {
		t.Errorf("response %q, %v", got, err)
	}
}
