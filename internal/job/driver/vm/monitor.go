package vm

import (
	"bufio"
	"context"
	"encoding/json"
	"net"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/job/driver"
)

const (
	// maxMessage bounds a QMP message, in bytes. The longest lists a disk's internal snapshots.
	maxMessage = 256 << 10
	// messageRate bounds the messages that the daemon parses for one QEMU in a second. A message counts once more for
	// each KiB.
	messageRate = 2000
	// callTimeout bounds a QMP command, unless the patience is longer. QEMU does not answer while it waits for its disk.
	callTimeout = 30 * time.Second
	// maxText bounds, in bytes, what an error quotes from QEMU.
	maxText = 400
)

var errGone = errs.E(errs.Unavailable, "", "", "QEMU has closed its monitor")

// message is an answer or an event.
type message struct {
	ID        uint64
	Return    json.RawMessage
	Error     *struct{ Desc string }
	Event     string
	Data      struct{ Reason string }
	Timestamp struct{ Seconds, Microseconds int64 }
}

// monitor is a QMP connection.
type monitor struct {
	conn     *net.UnixConn
	patience driver.Patience
	closed   chan struct{}
	events   notify.Broadcast
	// signalled says that a signal has ended QEMU. It may be read once closed is.
	signalled bool

	mu      sync.Mutex // guards what follows
	last    uint64     // ID of the latest command
	waiting map[uint64]chan message
	stopped time.Time // when the guest last stopped, according to QEMU
}

func newMonitor(conn *net.UnixConn, patience driver.Patience) *monitor {
	m := &monitor{conn: conn, patience: patience, closed: make(chan struct{}), waiting: map[uint64]chan message{}}
	go m.read()
	return m
}

// read dispatches messages until the connection ends or one is too long.
func (m *monitor) read() {
	defer close(m.closed)
	defer m.conn.Close()
	lines := bufio.NewScanner(m.conn)
	lines.Buffer(nil, maxMessage)
	for spent, since := 0, time.Now(); lines.Scan(); {
		if spent += 1 + len(lines.Bytes())>>10; spent > messageRate {
			time.Sleep(time.Second - time.Since(since))
			spent, since = 0, time.Now()
		}
		var msg message
		if json.Unmarshal(lines.Bytes(), &msg) != nil {
			continue // the rest of an answer to an earlier daemon
		}
		m.mu.Lock()
		if answer := m.waiting[msg.ID]; answer != nil {
			delete(m.waiting, msg.ID)
			answer <- msg
		}
		if msg.Event == "STOP" {
			m.stopped = time.Unix(msg.Timestamp.Seconds, msg.Timestamp.Microseconds*1000)
		}
		m.mu.Unlock()
		if msg.Event == "SHUTDOWN" {
			m.signalled = msg.Data.Reason == "host-signal"
		}
		if msg.Event == "MIGRATION" {
			m.events.Notify()
		}
	}
}

// call executes a command and decodes its result, unless result is nil. QEMU receives copies of the descriptors.
func (m *monitor) call(ctx context.Context, command string, args object, result any, fds ...int) error {
	limit := m.patience.AtLeast(callTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errs.E(errs.Timeout, "", "", "QEMU did not answer %s within %v", command, limit))
	defer cancel()
	answer := make(chan message, 1)
	m.mu.Lock()
	m.last = max(m.last+1, uint64(time.Now().UnixMicro())) // an answer to an earlier connection must not match
	id := m.last
	m.waiting[id] = answer
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.waiting, id)
	}()
	request := object{"execute": command, "id": id}
	if args != nil {
		request["arguments"] = args
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	m.conn.SetWriteDeadline(time.Now().Add(callTimeout))
	if _, _, err := m.conn.WriteMsgUnix([]byte(jsonText(request)+"\n"), rights, nil); err != nil {
		m.conn.Close()
		return errGone
	}
	select {
	case msg := <-answer:
		if msg.Error != nil {
			return errs.E(errs.IO, "", "", "QEMU refused %s: %s", command, quote(msg.Error.Desc))
		}
		if result != nil && json.Unmarshal(msg.Return, result) != nil {
			return errs.E(errs.Corrupt, "", "", "QEMU's answer to %s is malformed", command)
		}
		return nil
	case <-m.closed:
		return errGone
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// endedBySignal waits for the last events of a QEMU that has exited.
func (m *monitor) endedBySignal() bool {
	select {
	case <-m.closed:
		return m.signalled
	case <-time.After(exitWait):
		return false
	}
}

// stoppedAt returns when the guest stopped, or since if QEMU's claim is impossible.
func (m *monitor) stoppedAt(since time.Time) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stopped.Before(since) || m.stopped.After(time.Now()) {
		return since
	}
	return m.stopped
}

// quote makes the end of a text from QEMU safe for messages and records.
func quote(s string) string {
	s = strings.TrimSpace(s[max(len(s)-maxText, 0):])
	return printable.String(strings.ToValidUTF8(strings.ReplaceAll(s, "\n", "; "), "?"))
}
