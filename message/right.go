package message

import (
	"context"
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/control/api"
)

// RightKind says what a right allows.
type RightKind int

// The kinds of rights.
const (
	SendRight     RightKind = iota // Send, Call and Ask
	SendOnceRight                  // one of these, with one message
	ReceiveRight                   // receiving from a port, and everything else that its owner may do through Unum
)

func (k RightKind) String() string {
	return strings.ToLower(strings.ReplaceAll(api.ChannelRight_Kind(k).String(), "_", "-"))
}

// MarshalText returns the same text as String.
func (k RightKind) MarshalText() ([]byte, error) { return []byte(k.String()), nil }

// RightPrefix begins the text of every right.
const RightPrefix = "unum-right:"

// rightSize is the size of a right in bytes: a tag, the file, the kind, the ID and a signature.
const rightSize = 1 + 8 + 1 + 8 + 16

// Right is a capability for one channel. Any user who has it can use it, so keep it out of arguments and logs. It
// travels in [Message.Rights], or as text in a file or the environment.
type Right struct{ token *string } // a pointer, so that printing an enclosing struct does not show it

func newRight(token []byte) Right { return Right{new(string(token))} }

func (r Right) bytes() []byte {
	if r.token == nil {
		return nil
	}
	return []byte(*r.token)
}

// ParseRight is the inverse of [Right.Secret]. It ignores surrounding white space.
func ParseRight(text string) (Right, error) {
	text, ok := strings.CutPrefix(strings.TrimSpace(textfile.Decode(text)), RightPrefix)
	token, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if !ok || err != nil || len(token) != rightSize {
		return Right{}, &failure{err: errs.E(errs.Unauthorized, "", "", "the text is not one complete right")}
	}
	return newRight(token), nil
}

// Secret returns the right as one line of text.
func (r Right) Secret() string { return RightPrefix + base64.RawURLEncoding.EncodeToString(r.bytes()) }

// ID identifies the right for Revoke. It is not secret.
func (r Right) ID() string {
	if b := r.bytes(); len(b) == rightSize {
		return fmt.Sprintf("%x", b[10:18])
	}
	return ""
}

// String names the right without revealing it.
func (r Right) String() string { return "right " + r.ID() }

// RightInfo describes a valid right.
type RightInfo struct {
	ID      string    `json:"id"`
	Kind    RightKind `json:"kind"`
	Granted time.Time `json:"granted"`
}

// Grant creates a right. It needs the file's owner or the receive right.
//
// A ReceiveRight hands a port over. Its first use displaces the receiver and ends all other receive rights; until
// then nothing changes. The file's owner can still receive while nobody else does.
func (c *Channel) Grant(ctx context.Context, kind RightKind) (Right, error) {
	s := c.takeSender()
	defer c.putSender(s)
	resp, err := c.do(ctx, s.next(&api.ChannelRequest{Op: api.ChannelRequest_GRANT, RightKind: api.ChannelRight_Kind(kind)}))
	if err != nil {
		return Right{}, err
	}
	return newRight(resp.Handle), nil
}

// Revoke ends the right with an ID, and all its copies. It needs the file's owner or the receive right.
func (c *Channel) Revoke(ctx context.Context, id string) error {
	n, err := strconv.ParseUint(id, 16, 64)
	if err != nil { // without the text, which may be the right itself
		return errs.E(errs.Invalid, "", "", "the ID of a right has 16 hexadecimal digits")
	}
	_, err = c.do(ctx, &api.ChannelRequest{Op: api.ChannelRequest_REVOKE, RightId: n})
	return err
}
