package client

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestUserIsToldOnceWhyAProgramWaits(t *testing.T) {
	var told []string
	w := reservedWaits{cfg: &Config{Log: slog.New(slog.DiscardHandler), Tell: func(uid uint32, text string) {
		if told = append(told, text); int(uid) != os.Getuid() {
			t.Errorf("user %d is told", uid)
		}
	}}}
	thread, why := uint32(os.Getpid()), errs.E(errs.Reserved, "", "", "n3 does not answer")
	if w.note(thread, why); len(told) > 0 {
		t.Errorf("at the first refusal: %q", told)
	}
	for range 2 { // two long waits in a row
		now := w.threads[thread].last.Add(time.Hour) // so that a slow machine leaves no gap
		w.threads[thread] = &reservedWait{since: w.threads[thread].since.Add(-explainAfter), last: now}
		w.note(thread, why)
	}
	if len(told) != 1 || !strings.HasSuffix(told[0], " is waiting for a file: n3 does not answer") {
		t.Errorf("%q", told)
	}
}
