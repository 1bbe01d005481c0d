package backupcmd

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/units"
)

const (
	// terminalProgress is how often a backup command redraws its progress on a terminal.
	terminalProgress = 500 * time.Millisecond
	// logProgress is how often it prints a line of progress elsewhere.
	logProgress = 10 * time.Second
)

// meter shows progress. It implements repo.Progress and create.Progress.
type meter struct {
	out   io.Writer
	width int // of the terminal; 0 if there is none

	mu          sync.Mutex
	timer       *time.Timer // nil between steps
	step        string
	began       time.Time
	done, total uint64
}

func newMeter(out io.Writer) *meter {
	m := &meter{out: out}
	if f, ok := out.(*os.File); ok {
		if width, _, err := term.GetSize(int(f.Fd())); err == nil {
			m.width = width
		}
	}
	return m
}

func (m *meter) interval() time.Duration {
	if m.width > 0 {
		return terminalProgress
	}
	return logProgress
}

func (m *meter) Begin(step string, total uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.step, m.began, m.done, m.total = printable.String(step), time.Now(), 0, total
	if m.timer == nil {
		m.timer = time.AfterFunc(m.interval(), m.show)
	}
}

func (m *meter) Advance(bytes int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.done += uint64(bytes)
}

func (m *meter) Notef(format string, args ...any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.erase()
	fmt.Fprintln(m.out, "unum:", printable.String(fmt.Sprintf(format, args...)))
}

// End removes the display until the next step, so that results can be printed.
func (m *meter) End() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.timer != nil {
		m.timer.Stop()
		m.erase()
		m.timer = nil
	}
}

func (m *meter) erase() {
	if m.width > 0 && m.timer != nil {
		fmt.Fprint(m.out, "\r\x1b[K")
	}
}

func (m *meter) show() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.timer == nil {
		return
	}
	line := m.step
	if m.done > 0 {
		rate := float64(m.done) / time.Since(m.began).Seconds()
		line += fmt.Sprintf(": %s at %s/s", units.Bytes(m.done), units.Bytes(uint64(rate)))
		if m.total > m.done {
			line += fmt.Sprintf(", %d%%, about %v left", 100*m.done/m.total, time.Duration(float64(m.total-m.done)/rate)*time.Second)
		}
	}
	if m.erase(); m.width > 0 {
		fmt.Fprintf(m.out, "%.*s", m.width-1, line)
	} else {
		fmt.Fprintln(m.out, "unum:", line)
	}
	m.timer.Reset(m.interval())
}
