package sitelink

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
)

var sample = Token{Key: NewIdentity(pki.Secret{1}, "salt").Public(), Secret: [16]byte{2}, Addrs: []string{"a.example:7400", "[fd00::1]:7"}}

func TestTokenAsPeopleSendIt(t *testing.T) {
	text := sample.Text()
	for _, variant := range []string{text, "\ufeff" + text + "\r\n", `"` + text + `".`, text[:70] + "\n " + text[70:], strings.Replace(text, ":7400", "", 1),
		"\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00"} {
		if got, err := ParseToken(variant); err != nil || !reflect.DeepEqual(got, sample) {
			t.Errorf("%q: %v, %v", variant, got.Addrs, err)
		}
	}
	line, _, _ := strings.Cut(text, "@")
	for _, bad := range []string{"", line, line + "@", line + "@http://a/", line + "@a:0", text[:20] + text[21:], text + strings.Repeat(",a", MaxAddrs)} {
		if _, err := ParseToken(bad); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func FuzzParseToken(f *testing.F) {
	f.Add(sample.Text())
	f.Fuzz(func(t *testing.T, text string) {
		if got, err := ParseToken(text); err == nil {
			if again, err := ParseToken(got.Text()); err != nil || !reflect.DeepEqual(got, again) {
				t.Fatalf("%q changes when it is printed: %v", text, err)
			}
		}
	})
}

func FuzzReceive(f *testing.F) {
	var b bytes.Buffer
	Send(&b, nil, errors.New("\x1b[2J"))
	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		if err := Receive(bytes.NewReader(data), &Hello{}); err != nil && strings.Contains(err.Error(), "\x1b") {
			t.Fatalf("%q", err)
		}
	})
}

// listen serves one connection with a handler. The channel gets the reason of its end.
func listen(t *testing.T, id Identity, h Handler) ([]string, chan error) {
	conf, _ := id.TLS()
	l, err := tls.Listen("tcp", "127.0.0.1:0", conf)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	ended := make(chan error, 1)
	go func() {
		conn, err := l.Accept()
		if err == nil {
			err = Receive(conn, &Hello{})
		}
		if err == nil {
			Send(conn, struct{}{}, nil)
			err = NewSession(conn, false).Serve(t.Context(), h)
		}
		ended <- err
	}()
	return []string{l.Addr().String()}, ended
}

func connect(t *testing.T, h Handler) (*Session, chan error) {
	id := NewIdentity(pki.Secret{1}, "a")
	addrs, ended := listen(t, id, h)
	conn, err := Dial(t.Context(), NewIdentity(pki.Secret{2}, "b"), id.Public(), addrs, Hello{})
	if err != nil {
		t.Fatal(err)
	}
	s := NewSession(conn, true)
	go s.Serve(t.Context(), nil)
	return s, ended
}

func TestAnotherServerGetsNoSecret(t *testing.T) {
	addrs, ended := listen(t, NewIdentity(pki.Secret{3}, "salt"), nil)
	_, err := Dial(t.Context(), NewIdentity(pki.Secret{2}, "b"), sample.Key, addrs, Hello{Secret: sample.Secret[:]})
	if err == nil || !strings.Contains(err.Error(), "another server") || !strings.Contains(fmt.Sprint(<-ended), "tls") {
		t.Fatal(err)
	}
}

func TestBodies(t *testing.T) {
	s, _ := connect(t, func(_ context.Context, method string, _ []byte) (any, func(io.Writer) error, error) {
		return 1, func(w io.Writer) (err error) {
			for again := true; again; again = err == nil && method == "endless" {
				_, err = w.Write(make([]byte, 3*chunk+1))
			}
			if method == "failing" {
				return errs.E(errs.NoSpace, "", "", "a block is lost")
			}
			return err
		}, nil
	})
	for range 3 * maxCalls { // abandoned calls must not add up
		if err := s.Call(t.Context(), "endless", 0, new(int)); err != nil {
			t.Fatal(err)
		}
	}
	for _, method := range []string{"whole", "failing"} {
		body, err := s.Open(t.Context(), method, 0, new(int))
		if err != nil {
			t.Fatal(err)
		}
		if n, err := io.Copy(io.Discard, body); method == "whole" && (err != nil || n != 3*chunk+1) || method == "failing" && !errs.Has(err, errs.Unavailable) {
			t.Errorf("%s: %d bytes, %v", method, n, err)
		}
	}
}

func TestFloodEndsTheSession(t *testing.T) {
	s, ended := connect(t, func(context.Context, string, []byte) (any, func(io.Writer) error, error) { return 0, nil, nil })
	for range 3 * maxCalls {
		if stream, err := s.mux.OpenStream(); err == nil {
			Send(stream, 0, nil)
		}
	}
	if err := <-ended; !errs.Has(err, errs.Busy) {
		t.Fatal(err)
	}
}

func TestWaitingCallsBlockNoOtherMethod(t *testing.T) {
	arrived := make(chan struct{}, 3*maxCalls)
	s, _ := connect(t, func(ctx context.Context, method string, _ []byte) (any, func(io.Writer) error, error) {
		if method == "wait" {
			arrived <- struct{}{}
			<-ctx.Done()
		}
		return 0, nil, nil
	})
	for range cap(arrived) {
		go s.Call(t.Context(), "wait", 0, new(int))
	}
	for range maxCalls {
		<-arrived
	}
	if err := s.Call(t.Context(), "renew", make([]byte, 2<<20), new(int)); err != nil {
		t.Fatal(err)
	}
}
