package console

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/coder/websocket"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// maxUnshown bounds the output that a page has received but not yet shown, in bytes. A browser accepts messages
// without limit, so a fast command would otherwise fill its memory, and Ctrl-C would take effect late.
const maxUnshown = 256 << 10

// defaultShell starts the best shell of an image. Without a locale, bash cannot edit a line that has UTF-8.
const defaultShell = `export LANG="${LANG:-C.UTF-8}"; command -v bash >/dev/null && exec bash; exec sh`

// terminalControl is a text message of a terminal's page.
type terminalControl struct {
	Rows    uint16 `json:"rows"` // with Columns, the new size
	Columns uint16 `json:"columns"`
	Shown   uint32 `json:"shown"` // further bytes of output
}

// serveTerminal runs a command with a terminal in a service's container. The daemon hangs the command up when the
// stream ends.
func serveTerminal(r *request, ws *webSocket) (string, error) {
	first, err := r.terminalStart()
	if err != nil {
		return "", err
	}
	stream, err := r.client.Services.Exec(ws.ctx)
	if err != nil {
		return "", err
	}
	_ = stream.Send(first) // Recv has the reason for a failure
	window := &outputWindow{changed: make(chan struct{}, 1)}
	forwardInput(ws, stream.Send, func(kind websocket.MessageType, data []byte) (*api.ExecInput, error) {
		if kind == websocket.MessageBinary {
			return &api.ExecInput{Data: data}, nil
		}
		var c terminalControl
		err := json.Unmarshal(data, &c)
		if window.release(c.Shown); err != nil || c.Rows == 0 {
			return nil, err
		}
		return &api.ExecInput{Rows: uint32(c.Rows), Columns: uint32(c.Columns)}, nil
	})
	for err = ws.announceOpen(); err == nil; err = window.awaitRoom(ws.ctx) {
		out, err := stream.Recv()
		if err != nil {
			return "", err
		} else if out.Fd == 0 {
			return fmt.Sprintf("the command has ended with exit code %d", out.Code), nil
		}
		window.unshown.Add(int64(len(out.Data)))
		if err := ws.write(websocket.MessageBinary, out.Data); err != nil {
			return "", err
		}
	}
	return "", err
}

// terminalStart returns the first message to the daemon, from the parameters rows, columns, command and user.
func (r *request) terminalStart() (*api.ExecInput, error) {
	rows, badRows := strconv.ParseUint(r.query.Get("rows"), 10, 16)
	columns, badColumns := strconv.ParseUint(r.query.Get("columns"), 10, 16)
	if badRows != nil || badColumns != nil {
		return nil, errs.E(errs.Invalid, "", "", "the terminal's size is missing or invalid")
	}
	argv := strings.Fields(api.Text(r.query.Get("command")))
	if len(argv) == 0 {
		argv = []string{"sh", "-c", defaultShell}
	}
	start := &api.ExecStart{Service: r.name(), Argv: argv, User: api.Text(r.query.Get("user")), Tty: true, Env: []string{"TERM=xterm"}}
	return &api.ExecInput{Start: start, Rows: uint32(rows), Columns: uint32(columns)}, nil
}

// outputWindow counts the output that a page has yet to show.
type outputWindow struct {
	unshown atomic.Int64
	changed chan struct{}
}

func (w *outputWindow) release(bytes uint32) {
	w.unshown.Add(-int64(bytes))
	select {
	case w.changed <- struct{}{}:
	default:
	}
}

func (w *outputWindow) awaitRoom(ctx context.Context) error {
	for w.unshown.Load() >= maxUnshown {
		select {
		case <-w.changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
