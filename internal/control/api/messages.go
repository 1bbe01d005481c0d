package api

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// MaxMessage bounds the data of a message or reply in bytes.
	MaxMessage = 128 << 10
	// maxAttached bounds the encoded rights and failure text of one in bytes, which allows 100 rights.
	maxAttached = 8 << 10
	// ChannelWait is how long a request of the Messages service waits for an entry or for space.
	ChannelWait = 20 * time.Second
	// Heartbeat is how often a member of a channel repeats its JOIN.
	Heartbeat = 2 * time.Second
)

// CheckBody refuses a message or reply that is too large.
func CheckBody(b *ChannelBody) error {
	switch n := len(b.GetData()); {
	case n > MaxMessage:
		return errs.E(errs.TooLarge, "", "", "a message has more than %d bytes", MaxMessage).WithRemedy("put the data into a file, and send its path")
	case proto.Size(b)-n > maxAttached:
		return errs.E(errs.TooLarge, "", "", "a message has too many rights, or too long a failure text")
	}
	return nil
}

// ChannelFunc performs a request of the Messages service.
type ChannelFunc func(context.Context, *ChannelRequest) (*ChannelResponse, error)

type channelKey struct{}

// WithChannelFunc returns a context in which package message calls f instead of connecting to the daemon.
func WithChannelFunc(ctx context.Context, f ChannelFunc) context.Context {
	return context.WithValue(ctx, channelKey{}, f)
}

// ChannelFuncOf returns the function of WithChannelFunc, or nil.
func ChannelFuncOf(ctx context.Context) ChannelFunc {
	f, _ := ctx.Value(channelKey{}).(ChannelFunc)
	return f
}
