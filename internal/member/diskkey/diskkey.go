// Package diskkey protects a node's directories with the key that the setting key-command prints (decision 0144).
//
// Invariants: with the setting, a node writes to no unencrypted directory. Its extra disks have the key of its data
// directory. The command runs only when a directory is new or locked, so that a daemon can restart without the key's
// source. Only the kernel keeps the key.
package diskkey

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha512"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/sys/fscrypt"
	"github.com/unum-os/unum/internal/sys/shell"
)

const (
	// minKey is the fewest bytes of a key. It is not stretched, so a short password could be guessed.
	minKey = 32
	// maxKey is the most bytes that the command may print.
	maxKey = 8 << 10
	// commandLimit bounds one run of the command. A person may have to answer it.
	commandLimit = 2 * time.Minute

	// fileMarker distinguishes a data directory that needs key-command from one that another tool unlocks.
	fileMarker = "needs-key-command"
)

var (
	keyForm = regexp.MustCompile(`^([[:alnum:]+/]+|[\w-]+)=*$`)
	hexForm = regexp.MustCompile(`^[[:xdigit:]]+$`)
	// maybeKey finds a key in error output, such as the trace of a script.
	maybeKey = regexp.MustCompile(`[\w+/=-]{32,}`)
)

// Command is the setting key-command. It may be empty.
type Command string

// key runs the command. The derivation is a disk format.
func (c Command) key(ctx context.Context) (*fscrypt.Key, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, commandLimit, errs.E(errs.Timeout, "", "", "no answer within %v", commandLimit))
	defer cancel()
	out, messages, err := shell.Secret(ctx, string(c), maxKey+1)
	defer clear(out)
	if err == nil && len(bytes.TrimSpace(out)) == 0 { // a pipeline hides the exit code of its first program
		err = errors.New("it printed nothing")
	}
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if messages = strings.Join(strings.Fields(messages), " "); messages != "" {
			messages = ": " + printable.String(maybeKey.ReplaceAllString(messages, "[hidden]"))
		}
		return nil, errs.E(errs.Unavailable, "", "", "key-command failed: %v%s", err, messages)
	}
	// The key must survive being pasted into a password manager, or saved by an editor.
	decoded := textfile.Decode(out)
	defer clear(decoded)
	lines := bytes.FieldsFunc(bytes.Trim(decoded, " \t\r\n"), func(r rune) bool { return r == '\r' || r == '\n' })
	text := bytes.Join(lines, nil)
	defer clear(text)
	switch {
	case len(out) > maxKey:
		return nil, errs.E(errs.TooLarge, "", "", "key-command printed more than %d bytes", maxKey)
	case len(text) < minKey:
		return nil, errs.E(errs.Invalid, "", "", "key-command printed %d bytes, but a key has at least %d", len(text), minKey).
			WithRemedy("for a new node, store the output of openssl rand -hex 32, and let the command print it")
	case !keyForm.Match(text): // such as a server's error page, which anyone could reproduce
		return nil, errs.E(errs.Invalid, "", "", "key-command printed something other than a key in hexadecimal or Base64").
			WithRemedy("run the command by hand; pipe a binary key through base64")
	case bytes.Contains([]byte(c), text):
		return nil, errs.E(errs.Invalid, "", "", "key-command contains the key itself, and every user can read the settings").
			WithRemedy("keep the key on another machine or a removable drive, and let the command fetch it")
	}
	if hexForm.Match(text) {
		text = bytes.ToLower(text)
		defer clear(text)
	}
	mac := hmac.New(sha512.New, []byte("unum disk key 1"))
	mac.Write(text)
	return (*fscrypt.Key)(mac.Sum(nil)), nil
}

func (c Command) with(ctx context.Context, use func(*fscrypt.Key) error) error {
	key, err := c.key(ctx)
	if err != nil {
		return err
	}
	defer clear(key[:])
	return use(key)
}

// Check returns an error unless the command prints the key of an encrypted directory. It changes nothing.
func (c Command) Check(ctx context.Context, dir string) error {
	return c.with(ctx, func(key *fscrypt.Key) error { return key.Check(dir) })
}

// Unlock unlocks encrypted directories, in order.
func (c Command) Unlock(ctx context.Context, dirs ...string) error {
	return c.with(ctx, func(key *fscrypt.Key) error {
		for _, dir := range dirs {
			if !fscrypt.Encrypted(dir) && !fscrypt.Locked(dir) {
				return errs.E(errs.Invalid, "unlock", dir, "there is no encrypted directory of this name")
			} else if err := key.Unlock(dir); err != nil {
				return err
			}
		}
		return nil
	})
}

// encrypt unlocks an encrypted directory, and encrypts a missing or empty one.
func (c Command) encrypt(ctx context.Context, key *fscrypt.Key, dir string) error {
	if fscrypt.Encrypted(dir) || fscrypt.Locked(dir) {
		return key.Unlock(dir)
	}
	return c.with(ctx, func(again *fscrypt.Key) error {
		if *again != *key {
			return errs.E(errs.Invalid, "encrypt", dir, "key-command prints another key each time, so the data would be lost at the next boot").
				WithRemedy("store one key, and let the command print only that")
		}
		if err := os.MkdirAll(dir, 0o711); err != nil {
			return errs.Wrap(err, "encrypt", "")
		}
		return protect(key, dir)
	})
}

func protect(key *fscrypt.Key, dir string) error {
	if fscrypt.Encrypted(dir) {
		return key.Unlock(dir)
	}
	return key.Encrypt(dir)
}

func has(dir, name string) bool {
	_, err := os.Lstat(filepath.Join(dir, name))
	return err == nil
}

func mark(dir string) error { return os.WriteFile(filepath.Join(dir, fileMarker), nil, 0o600) }

// Required reports whether a node cannot start in a data directory without key-command.
func Required(dir string) bool {
	return fscrypt.Locked(dir) || fscrypt.Encrypted(dir) && has(dir, fileMarker)
}

// Node protects the directories of one node while it starts. It fetches the key once for all of them.
type Node struct {
	Command Command
	Dir     string // the data directory
	Log     *slog.Logger

	mu     sync.Mutex
	key    *fscrypt.Key // of Dir
	failed error        // why an extra disk got no key
}

// Open makes the data directory usable. After a failure, it can be repeated.
func (n *Node) Open(ctx context.Context) error {
	switch required := Required(n.Dir); {
	case n.Command == "" && required:
		return errs.E(errs.Invalid, "use the data directory", n.Dir, "it is encrypted, but the setting key-command is empty").
			WithRemedy("set key-command in /etc/unum/unum.toml, or give --key-command; if this machine is no longer a node, move the directory away")
	case n.Command == "", required && has(n.Dir, datadir.FileNode): // so it is unlocked
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := n.fetch(ctx, func(key *fscrypt.Key) error { return n.Command.encrypt(ctx, key, n.Dir) }); err != nil {
		return err
	}
	return errs.Wrap(mark(n.Dir), "use the data directory", "")
}

// fetch keeps the command's key if accept returns nil.
func (n *Node) fetch(ctx context.Context, accept func(*fscrypt.Key) error) error {
	return n.Command.with(ctx, func(key *fscrypt.Key) (err error) {
		if err = accept(key); err == nil {
			n.key = new(*key)
		}
		return err
	})
}

// Protect makes the node's directory on an extra disk usable: it unlocks it, or encrypts it while it is empty.
// It may be called for several disks at once, and on a nil Node.
func (n *Node) Protect(dir string) error {
	if n == nil || n.Command == "" {
		return fscrypt.CheckUnlocked(dir)
	}
	if fscrypt.SameKey(dir, n.Dir) && !fscrypt.Locked(dir) {
		return nil
	}
	key, err := n.copyKey()
	if err != nil {
		return err
	}
	defer clear(key[:])
	return protect(key, dir)
}

// copyKey returns a copy, so that a hanging disk holds no lock.
func (n *Node) copyKey() (*fscrypt.Key, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.key == nil && n.failed == nil {
		ctx, cancel := context.WithTimeout(context.Background(), extraLimit)
		defer cancel()
		if err := n.fetch(ctx, func(key *fscrypt.Key) error { return key.Check(n.Dir) }); err != nil {
			// All users see why a disk is out, so the command's messages stay out of it.
			n.failed = errs.E(errs.Unavailable, "", "", "key-command did not print the key of the data directory").WithRemedy("the daemon's log says why")
			n.Log.Error("no key for the extra disks", "err", errs.Line(err))
		}
	}
	if n.key == nil {
		return nil, n.failed
	}
	return new(*n.key), nil
}

// extraLimit bounds the command when only an extra disk needs the key. Programs may be waiting for the daemon then.
const extraLimit = 20 * time.Second

// Forget erases this process's copy of the key.
func (n *Node) Forget() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.key != nil {
		clear(n.key[:])
		n.key = nil
	}
}
