package queueserver

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"mime"
	"net/mail"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	qs "github.com/unum-os/unum/internal/cluster/queuestate"
)

func TestUnusableAddresses(t *testing.T) {
	for _, list := range []string{"", "-oQ/tmp", "a\nBcc: b", "a@b\n", "|id", "/etc/passwd", "$(id)@x", "`id`", "a;b", "<your email>", "a,", "a@-b", strings.Repeat("a,", 8) + "a"} {
		if to := recipients(list); to != nil {
			t.Errorf("%q is taken for %q", list, to)
		}
	}
	if to := recipients("ana, o'brien+jobs@lab.example"); len(to) != 2 {
		t.Errorf("%q", to)
	}
}

func FuzzMessage(f *testing.F) {
	f.Add("ana", "a\r\nBcc: eve\n\n.\n~!id", "$(id)\n.")
	f.Add("a@b, c", strings.Repeat("ü\x00", 100), "")
	f.Fuzz(func(t *testing.T, to, name, text string) {
		b, err := message(&qs.Notice{To: to, Job: 7, Name: name, Text: text, Event: qs.OnEnd, Outcome: qs.Failed})
		if err != nil {
			return
		}
		m, err := mail.ReadMessage(bytes.NewReader(b))
		if err != nil || len(m.Header) != 7 {
			t.Fatalf("%v: %q", err, b)
		}
		subject, _ := new(mime.WordDecoder).DecodeHeader(m.Header.Get("Subject"))
		body, _ := io.ReadAll(m.Body)
		if !strings.HasSuffix(subject, "ended: failed") || strings.Count(string(body), "\n") > 4 || bytes.ContainsAny(b, "\r\x00") {
			t.Errorf("%q", b)
		}
	})
}

func TestSendMail(t *testing.T) {
	dir := t.TempDir()
	script := filepath.Join(dir, "sendmail")
	if err := os.WriteFile(script, []byte(`cd "${0%/*}"; echo "$@" > args; cat > message; echo busy >&2; exit $1`), 0o644); err != nil {
		t.Fatal(err)
	}
	n := &qs.Notice{To: "ana", Job: 7, Index: new(uint32(3)), Name: "-x $(touch ran)", Event: qs.OnEnd, Outcome: qs.OutOfMemory, Ran: int64(time.Minute), Code: 137}
	if err := sendMail(t.Context(), []string{"/bin/sh", script, "0"}, n); err != nil {
		t.Fatal(err)
	}
	args, _ := os.ReadFile(filepath.Join(dir, "args"))
	got, _ := os.ReadFile(filepath.Join(dir, "message"))
	if !strings.HasPrefix(string(got), "To: ana\nSubject: Unum job 7_3 (-x $(touch ran)) ended: out of memory\n") || !strings.Contains(string(got), "Exit code: 137") || string(args) != "0\n" {
		t.Errorf("arguments %q and message %q", args, got)
	}
	for code, class := range map[string]errs.Class{"75": errs.Unavailable, "68": errs.Unavailable, "67": errs.Invalid} {
		if err := sendMail(t.Context(), []string{"/bin/sh", script, code}, n); !errs.Has(err, class) || !strings.Contains(err.Error(), "busy") {
			t.Errorf("exit code %s: %v", code, err)
		}
	}
}

func TestPostman(t *testing.T) {
	r := newReplica(t)
	for range 4 {
		r.cancel(r.submit(qs.Submission{Mail: qs.Mail{To: "ana", On: qs.OnEnd}}))
	}
	var sent []uint64
	failing, deposed := map[uint64]error{1: errs.Unavailable.Err(), 4: errs.Invalid.Err()}, true
	term := func() *postman {
		return &postman{log: slog.New(slog.DiscardHandler), now: func() int64 { return r.now },
			waiting: func(from uint64) ([]qs.Notice, uint64, error) {
				notices, err := r.view().Notices(from, 99)
				return notices, 0, err
			},
			send: func(_ context.Context, n *qs.Notice, _ int) error {
				sent = append(sent, n.Number)
				return failing[n.Number]
			},
			remove: func(_ context.Context, number uint64) error {
				if deposed {
					return errs.NoQuorum.Err()
				}
				r.do(qs.Command{Mailed: number})
				return nil
			}}
	}
	expect := func(p *postman, fails bool, want ...uint64) {
		t.Helper()
		sent = nil
		if _, err := p.round(t.Context()); (err != nil) != fails || !slices.Equal(sent, want) {
			t.Fatalf("sent %v, want %v: %v", sent, want, err)
		}
	}
	p := term()
	expect(p, true, 1, 2)
	expect(p, true) // it sends nothing more while it cannot record that
	p, deposed = term(), false
	expect(p, true, 1, 2, 3, 4)
	expect(p, true)
	r.now += int64(firstMailRetry)
	expect(p, true, 1)
	r.now += int64(mailLife)
	expect(p, false, 1)
	expect(term(), false)
}
