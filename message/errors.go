package message

import (
	"errors"
	"io/fs"

	"github.com/unum-os/unum/internal/base/errs"
)

// Test for these errors with [errors.Is], which also finds [fs.ErrNotExist], [fs.ErrExist], [fs.ErrPermission] and
// the errors of a context.
var (
	// ErrUnknown means that a request may have taken effect. Only a message with a Key can safely be sent again.
	ErrUnknown = errors.New("the outcome is unknown")
	// ErrNoReply means that a message was sent, but a reply is missing. Such an error is also ErrUnknown.
	ErrNoReply = errors.New("the message was sent, but a reply is missing")
	// ErrMissed means that retention has removed messages that the reader has not received.
	ErrMissed = errors.New("messages were missed")
	// ErrReplaced means that the file was removed, or restored to an earlier state under a reader.
	ErrReplaced = errors.New("the file was replaced")
	// ErrDamaged means that the file was truncated or overwritten.
	ErrDamaged = errors.New("the file is damaged")
	// ErrRight means that a right is forged, revoked, used up or handed over, or does not allow the request.
	ErrRight = errors.New("the right is not valid")
	// ErrBusy means that a port has another receiver, a reader's name is in use, or a limit is reached.
	ErrBusy = errors.New("the channel is busy")
	// ErrTooLarge means that a message exceeds MaxSize.
	ErrTooLarge = errors.New("the message is too large")
	// ErrNoSpace means that a quota or a disk is full.
	ErrNoSpace = errors.New("no space is left")
)

var ofClass = map[errs.Class]error{
	errs.NotFound: fs.ErrNotExist, errs.Exists: fs.ErrExist, errs.Permission: fs.ErrPermission, errs.Range: ErrMissed,
	errs.Stale: ErrReplaced, errs.Corrupt: ErrDamaged, errs.Unauthorized: ErrRight, errs.Busy: ErrBusy,
	errs.TooLarge: ErrTooLarge, errs.Quota: ErrNoSpace, errs.NoSpace: ErrNoSpace,
}

// failure is the error of a request.
type failure struct {
	err     error
	outcome error // nil, ErrUnknown or ErrNoReply
	ended   error // of the context
}

func (f *failure) Error() string {
	if f.outcome != nil {
		return f.outcome.Error() + ": " + f.err.Error()
	}
	return f.err.Error()
}

func (f *failure) Unwrap() error { return f.err }

func (f *failure) Is(target error) bool {
	return target == f.outcome || target == f.ended || target == ErrUnknown && f.outcome != nil || target == ofClass[errs.ClassOf(f.err)]
}

// RemoteError is the error of Call when the receiver has failed to handle the message.
type RemoteError struct{ Text string }

func (e *RemoteError) Error() string { return "the receiver failed: " + e.Text }
