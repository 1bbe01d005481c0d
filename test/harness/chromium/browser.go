// Package chromium drives headless Chromium for the test and the benchmark of the web console. It speaks the
// DevTools protocol over a pipe.
package chromium

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// hangLimit ends a wait for the browser. It says nothing about speed.
const hangLimit = 90 * time.Second

// promptID is the ID of the calls that accept a prompt. Nobody waits for their replies.
const promptID = 1 << 30

// Browser is Chromium with one page. Its methods are not safe for concurrent use.
type Browser struct {
	// Downloads is the directory that receives them.
	Downloads string

	cmd     *exec.Cmd
	stderr  bytes.Buffer
	in      *os.File
	replies chan message // closed when the browser has gone
	lastID  int
	session string

	mu      sync.Mutex
	errors  []string
	prompts int
}

type message struct {
	ID        int             `json:"id,omitempty"`
	SessionID string          `json:"sessionId,omitempty"`
	Method    string          `json:"method,omitempty"`
	Params    json.RawMessage `json:"params,omitempty"`
	Result    json.RawMessage `json:"result,omitempty"`
	Error     json.RawMessage `json:"error,omitempty"`
}

// object holds the parameters of a call.
type object = map[string]any

// Start runs Chromium in the network namespace of a process, which needs root, and keeps its files in dir.
// It resolves no name, and connects only to 127.0.0.1 of that namespace.
func Start(pid int, dir string) (*Browser, error) {
	b := &Browser{Downloads: filepath.Join(dir, "downloads"), replies: make(chan message, 1)}
	// Otherwise an error page would probe public name servers.
	profile := filepath.Join(dir, "profile", "Default")
	if err := os.MkdirAll(profile, 0o700); err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(profile, "Preferences"), []byte(`{"alternate_error_pages": {"enabled": false}}`), 0o600); err != nil {
		return nil, err
	}
	b.cmd = exec.Command("nsenter", "--net", "--target", strconv.Itoa(pid), "chromium",
		"--headless", "--remote-debugging-pipe", "--user-data-dir="+filepath.Join(dir, "profile"), "--hide-scrollbars",
		"--disable-gpu", "--disable-quic", "--no-first-run", "--no-proxy-server", "--disable-dev-shm-usage", "--disable-extensions",
		"--disable-background-networking", "--disable-component-update", "--disable-sync",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
	if os.Geteuid() == 0 { // Chromium refuses to run its sandbox as root
		b.cmd.Args = append(b.cmd.Args, "--no-sandbox")
	}
	commands, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	out, answers, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	b.in, b.cmd.ExtraFiles, b.cmd.Stderr = in, []*os.File{commands, answers}, &b.stderr
	b.cmd.Env = append(os.Environ(), "HOME="+dir, "TMPDIR="+dir)
	b.cmd.SysProcAttr, b.cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, hangLimit
	if err := errors.Join(b.cmd.Start(), commands.Close(), answers.Close()); err != nil {
		return nil, err
	}
	go b.read(out)
	if err := b.attach(); err != nil {
		b.Close()
		return nil, fmt.Errorf("%w\n%s", err, &b.stderr)
	}
	return b, nil
}

func (b *Browser) attach() error {
	var target struct{ TargetID, SessionID string }
	if err := b.call("Browser.setDownloadBehavior", object{"behavior": "allow", "downloadPath": b.Downloads}, nil); err != nil {
		return err
	}
	if err := b.call("Target.createTarget", object{"url": "about:blank"}, &target); err != nil {
		return err
	}
	if err := b.call("Target.attachToTarget", object{"targetId": target.TargetID, "flatten": true}, &target); err != nil {
		return err
	}
	b.session = target.SessionID
	return errors.Join(b.call("Runtime.enable", nil, nil), b.call("Log.enable", nil, nil), b.call("Page.enable", nil, nil), b.Resize(1280, 800))
}

// Close kills the browser.
func (b *Browser) Close() {
	syscall.Kill(-b.cmd.Process.Pid, syscall.SIGKILL)
	b.in.Close()
	b.cmd.Wait()
}

func (b *Browser) read(out *os.File) {
	defer out.Close()
	defer close(b.replies)
	for r := bufio.NewReader(out); ; {
		text, err := r.ReadBytes(0)
		var m message
		if err != nil || json.Unmarshal(text[:len(text)-1], &m) != nil {
			return
		}
		if m.ID != 0 && m.ID != promptID {
			b.replies <- m
		} else if m.Method == "Page.javascriptDialogOpening" {
			b.acceptPrompt(m.SessionID)
		} else if isError(m) {
			b.mu.Lock()
			b.errors = append(b.errors, string(m.Params))
			b.mu.Unlock()
		}
	}
}

// acceptPrompt confirms the browser's own question before a page is left, which blocks the navigation.
func (b *Browser) acceptPrompt(session string) {
	b.mu.Lock()
	b.prompts++
	b.mu.Unlock()
	text, _ := json.Marshal(message{ID: promptID, SessionID: session, Method: "Page.handleJavaScriptDialog", Params: []byte(`{"accept":true}`)})
	b.in.Write(append(text, 0)) // the blocked call reports a failure
}

// Prompts returns how often the browser has asked whether to leave a page.
func (b *Browser) Prompts() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.prompts
}

// isError recognizes exceptions, console.error and violations of the content security policy. A failed request is not
// an error of the page.
func isError(event message) bool {
	var p struct {
		Type  string
		Entry struct{ Level, Source string }
	}
	json.Unmarshal(event.Params, &p)
	return event.Method == "Runtime.exceptionThrown" ||
		event.Method == "Runtime.consoleAPICalled" && p.Type == "error" ||
		event.Method == "Log.entryAdded" && p.Entry.Level == "error" && p.Entry.Source != "network"
}

// Errors returns the errors that the page has caused so far.
func (b *Browser) Errors() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.errors)
}

func (b *Browser) call(method string, params object, result any) error {
	b.lastID++
	m := message{ID: b.lastID, SessionID: b.session, Method: method}
	if params != nil {
		m.Params, _ = json.Marshal(params)
	}
	text, _ := json.Marshal(m)
	if _, err := b.in.Write(append(text, 0)); err != nil {
		return fmt.Errorf("%s: %w", method, err)
	}
	select {
	case reply, ok := <-b.replies:
		switch {
		case !ok || reply.ID != m.ID:
			return fmt.Errorf("%s: the browser has gone, or answered an earlier call", method)
		case reply.Error != nil:
			return fmt.Errorf("%s: %s", method, reply.Error)
		case result != nil:
			return json.Unmarshal(reply.Result, result)
		}
		return nil
	case <-time.After(hangLimit):
		return fmt.Errorf("%s: no answer within %v", method, hangLimit)
	}
}
