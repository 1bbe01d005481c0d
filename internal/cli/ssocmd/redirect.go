package ssocmd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/signon"
)

const (
	// browserLimit bounds a request of the browser.
	browserLimit = 10 * time.Second
	// replyLimit is how long the reply to the browser may delay the login.
	replyLimit = time.Second
	// foregroundEvery is how often a command in the background tries to read its terminal.
	foregroundEvery = 200 * time.Millisecond
)

// receiver waits for the provider's response in an authorization code flow. It ignores the responses of other logins,
// because any web page can send the browser to a loopback address.
type receiver struct {
	path, state string
	response    chan string // holds the first
}

// accept reports whether an address carries the response of this login, which it then delivers.
func (rc *receiver) accept(u *url.URL) bool {
	if u.Path != rc.path || u.Query().Get("state") != rc.state {
		return false
	}
	select {
	case rc.response <- api.Text(u.RawQuery):
	default:
	}
	return true
}

func (rc *receiver) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	if rc.accept(r.URL) {
		io.WriteString(w, "Close this page. The terminal shows the result of unum login.\n")
	} else {
		http.Error(w, "This address belongs to another login. If your unum login runs on another machine, paste the address there.", http.StatusBadRequest)
	}
}

// readPasted reads addresses until one has the response, or until the input ends.
func (rc *receiver) readPasted(in io.Reader, out io.Writer) {
	for lines := bufio.NewScanner(in); lines.Scan(); {
		text := strings.TrimSpace(lines.Text())
		if u, err := url.Parse(text); err == nil && rc.accept(u) {
			return
		} else if text != "" {
			fmt.Fprintln(out, "That is not the address at which this login ended. Paste all of it, from http:// to its end:")
		}
	}
}

// foregroundReader waits while the input is a terminal that the command cannot read, because it runs in the background,
// as under timeout(1). SIGTTIN must be ignored, or the read stops the command and with it the listener.
type foregroundReader struct {
	ctx context.Context
	in  io.Reader
}

func (r foregroundReader) Read(p []byte) (int, error) {
	for {
		if n, err := r.in.Read(p); !errors.Is(err, syscall.EIO) || !clock.Sleep(r.ctx, foregroundEvery) {
			return n, err
		}
	}
}

// listen serves a port of localhost, which a browser may resolve to either address family, until stop is called.
func (rc *receiver) listen(port string) (stop func(), _ error) {
	v4, err := net.Listen("tcp", "127.0.0.1:"+port)
	if err != nil {
		return nil, err
	}
	v6, err := net.Listen("tcp", "[::1]:"+port)
	if errors.Is(err, syscall.EADDRINUSE) { // any other error means that the machine has no IPv6
		v4.Close()
		return nil, err
	}
	server := &http.Server{Handler: rc, ReadTimeout: browserLimit, WriteTimeout: browserLimit}
	go server.Serve(v4)
	if err == nil {
		go server.Serve(v6)
	}
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), replyLimit)
		defer cancel()
		server.Shutdown(ctx)
		server.Close()
	}, nil
}

// awaitRedirect sends the user to link, and returns the query of the address that the browser comes back to. A browser
// on this machine delivers that address itself (RFC 8252). From any other, the user pastes it into in.
func awaitRedirect(ctx context.Context, link, redirect, state string, in io.Reader, out io.Writer) (string, error) {
	address, err := url.Parse(redirect)
	if err != nil {
		return "", err
	}
	rc := &receiver{path: address.Path, state: state, response: make(chan string, 1)}
	stop, listenErr := rc.listen(address.Port())
	fmt.Fprintf(out, "Open this address in a browser, and log in:\n\n  %s\n\n", link)
	if listenErr == nil {
		defer stop()
		openBrowser(link)
		fmt.Fprintf(out, "A browser on another machine then fails to load %s. In that case, paste its whole address here:\n", redirect)
	} else {
		fmt.Fprintf(out, "This command cannot receive the browser at %s (%v). Paste the whole address at which the browser ends:\n", redirect, listenErr)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	signal.Ignore(syscall.SIGTTIN) // only now, because the browser would inherit that
	go func() {
		if rc.readPasted(foregroundReader{ctx, in}, out); listenErr != nil {
			cancel(errs.E(errs.Unavailable, "log in", "", "no address was pasted, and %w", listenErr).WithRemedy("free port %s, or add --device", address.Port()))
		}
	}()
	select {
	case response := <-rc.response:
		return response, nil
	case <-time.After(signon.FlowLimit):
		return "", errs.E(errs.Timeout, "log in", "", "the browser has not returned within %.0f minutes", signon.FlowLimit.Minutes())
	case <-ctx.Done():
		if len(rc.response) > 0 {
			return <-rc.response, nil
		}
		return "", context.Cause(ctx)
	}
}

// openBrowser tries to show an address on the user's desktop. A failure is harmless, because the address is printed too.
func openBrowser(link string) {
	desktop := os.Getenv("DISPLAY")+os.Getenv("WAYLAND_DISPLAY") != "" && os.Getenv("SSH_CONNECTION") == ""
	if !desktop || os.Geteuid() == 0 || !strings.HasPrefix(link, "https://") {
		return
	}
	opener := exec.Command("xdg-open", link)
	opener.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Ctrl-C must not end the user's browser
	if opener.Start() == nil {
		go opener.Wait()
	}
}
