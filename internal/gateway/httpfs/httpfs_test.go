package httpfs

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// memory is a file that remembers the sizes of its reads and writes.
type memory struct {
	data  []byte
	calls []int
}

func (m *memory) ReadAt(_ context.Context, p []byte, off int64) (int, error) {
	m.calls = append(m.calls, len(p))
	return copy(p, m.data[min(off, int64(len(m.data))):]), nil
}

func (m *memory) Write(_ context.Context, p []byte) error {
	m.data, m.calls = append(m.data, p...), append(m.calls, len(p))
	return nil
}

func noise(n int) []byte {
	p := make([]byte, n)
	rand.NewChaCha8([32]byte{}).Read(p)
	return p
}

func TestReader(t *testing.T) {
	small := noise(3*minRead + 5)
	if err := iotest.TestReader(NewReader(t.Context(), &memory{data: small}, int64(len(small))), small); err != nil {
		t.Error(err)
	}
	data := noise(4*ids.MaxBlock + 5)
	for name, wrap := range map[string]func(*Reader) io.Reader{
		"Read":    func(r *Reader) io.Reader { return struct{ io.Reader }{r} },
		"WriteTo": func(r *Reader) io.Reader { return r },
	} {
		file := &memory{data: data}
		r := NewReader(t.Context(), file, int64(len(data)))
		r.Seek(7, io.SeekStart)
		var got bytes.Buffer
		if _, err := io.Copy(&got, wrap(r)); err != nil || !bytes.Equal(got.Bytes(), data[7:]) || len(file.calls) > 12 {
			t.Errorf("%s: %d bytes in reads of %v, %v", name, got.Len(), file.calls, err)
		}
		if _, err := io.Copy(io.Discard, wrap(NewReader(t.Context(), file, int64(len(data))+1))); err == nil {
			t.Errorf("%s: no error for a file that has shrunk", name)
		}
	}
}

func TestCopy(t *testing.T) {
	data, file := noise(ids.MaxBlock+5), new(memory)
	n, err := Copy(t.Context(), file, iotest.HalfReader(bytes.NewReader(data)))
	if err != nil || n != int64(len(data)) || !bytes.Equal(file.data, data) || len(file.calls) != 2 {
		t.Errorf("%d bytes in writes of %v, %v", n, file.calls, err)
	}
	cut := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrUnexpectedEOF))
	if _, err := Copy(t.Context(), file, cut); err == nil {
		t.Error("a truncated source counts as complete")
	}
}

func TestStatus(t *testing.T) {
	for err, want := range map[error]int{
		ErrIdle: 408, ErrTruncated: 400, syscall.EROFS: 403, syscall.EACCES: 403, syscall.EDQUOT: 507,
		errs.NoSpace.Err(): 507, errs.NoQuorum.Err(): 503, errs.NotFound.Err(): 404, errors.New("other"): 500,
	} {
		if got := Status(errs.Wrap(err, "put", "f")); got != want {
			t.Errorf("%v: status %d, want %d", err, got, want)
		}
	}
}

// eachProtocol serves one request with handle, over HTTP/1.1 and HTTP/2, and passes on its error.
func eachProtocol(t *testing.T, idle time.Duration, handle func(*Transfer) error, client func(*testing.T, *httptest.Server, <-chan error)) {
	for name, h2 := range map[string]bool{"http1": false, "http2": true} {
		t.Run(name, func(t *testing.T) {
			result := make(chan error, 1)
			s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				transfer := begin(w, r, idle)
				defer transfer.End()
				result <- handle(transfer)
			}))
			if s.EnableHTTP2 = h2; h2 {
				s.StartTLS()
			} else {
				s.Start() // closing a congested TLS connection would take five seconds
			}
			defer s.Close()
			client(t, s, result)
		})
	}
}

func drain(t *Transfer) error {
	_, err := io.Copy(io.Discard, t.Request.Body)
	return err
}

func flood(t *Transfer) (err error) {
	for p := make([]byte, ids.MaxBlock); err == nil; {
		_, err = t.Write(p)
	}
	return err
}

// stalledSender starts a body that it never ends.
func stalledSender(want error) func(*testing.T, *httptest.Server, <-chan error) {
	return func(t *testing.T, s *httptest.Server, result <-chan error) {
		r, w := io.Pipe()
		defer w.Close()
		go func() {
			if resp, err := s.Client().Post(s.URL, "", io.MultiReader(strings.NewReader("x"), r)); err == nil {
				resp.Body.Close()
			}
		}()
		if err := <-result; err != want {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

// stalledReceiver reads nothing until the handler has given up.
func stalledReceiver(t *testing.T, s *httptest.Server, result <-chan error) {
	resp, err := s.Client().Get(s.URL)
	<-result
	if err == nil {
		defer resp.Body.Close()
		if _, err := io.Copy(io.Discard, resp.Body); err == nil {
			t.Error("the response looks complete")
		}
	}
}

func TestIdleClients(t *testing.T) {
	const idle = 50 * time.Millisecond
	eachProtocol(t, idle, drain, stalledSender(ErrIdle))
	eachProtocol(t, idle, flood, stalledReceiver)
}

func TestStalledSenderGetsAResponse(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		transfer := begin(w, r, time.Millisecond)
		defer transfer.End()
		err := drain(transfer)
		transfer.idle = time.Hour // a second wait for the body would hang the test
		http.Error(transfer, "", Status(err))
	}))
	defer s.Close()
	conn, err := net.Dial("tcp", s.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	io.WriteString(conn, "PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\nhalf")
	if got, err := io.ReadAll(conn); !bytes.HasPrefix(got, []byte("HTTP/1.1 408")) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestStopOn(t *testing.T) {
	stop := make(chan struct{})
	close(stop)
	stopping := func(handle func(*Transfer) error) func(*Transfer) error {
		return func(t *Transfer) error {
			t.StopOn(stop)
			return handle(t)
		}
	}
	eachProtocol(t, time.Hour, stopping(drain), stalledSender(errStopped))
	eachProtocol(t, time.Hour, stopping(flood), stalledReceiver)
	// A handler that returns without a response must not produce the default, 200.
	eachProtocol(t, time.Hour, stopping(func(t *Transfer) error { <-t.Request.Context().Done(); return nil }), stalledReceiver)
}

func TestRefusalReachesASender(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		transfer := begin(w, r, time.Hour)
		defer transfer.End()
		if r.Header.Get("Read") != "" {
			transfer.Request.Body.Read(make([]byte, 1))
		}
		transfer.Refuse(http.StatusForbidden, "text/plain", []byte("why"))
	}))
	defer s.Close()
	const size = 32 << 20 // more than the sockets hold
	for header, sent := range map[string]int{"Sends: all": size, "Sends: some": 1, "Expect: 100-continue": 0, "Expect: 100-continue\r\nRead: 1": size} {
		conn, err := net.Dial("tcp", s.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n%s\r\n\r\n", size, header)
		if _, err := conn.Write(make([]byte, sent)); err != nil {
			t.Fatal(header, err)
		}
		r := bufio.NewReader(conn)
		resp, err := http.ReadResponse(r, nil)
		if err == nil && resp.StatusCode == http.StatusContinue && sent > 0 {
			resp, err = http.ReadResponse(r, nil)
		}
		if err != nil {
			t.Fatal(header, err)
		}
		if got, err := io.ReadAll(resp.Body); resp.StatusCode != http.StatusForbidden || string(got) != "why" || err != nil {
			t.Errorf("%s: status %d, %q, %v", header, resp.StatusCode, got, err)
		}
	}
}
