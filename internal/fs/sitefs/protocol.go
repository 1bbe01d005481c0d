package sitefs

import (
	"cmp"
	"context"
	"reflect"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/server"
)

// MethodVolumes is called on a site: the name of a user -> Offer.
const MethodVolumes = "files.volumes"

// Methods are those of package server that a site's clients call, each under its own name: Call -> Reply.
var Methods = []string{server.MethodOpen, server.MethodRenew, server.MethodRenewSet, server.MethodEnd, server.MethodAcquire, server.MethodLookup,
	server.MethodReadDir, server.MethodSince, server.MethodAttrs, server.MethodExtents, server.MethodXattrs, server.MethodApply, server.MethodLock,
	server.MethodAwait, server.MethodRelease, server.MethodKeep, server.MethodClosed, server.MethodStat, server.MethodReport, server.MethodGet,
	server.MethodPut, server.MethodReclaim, server.MethodRunning}

// MethodFlush is server.MethodApply for pending changes, which must not queue behind the requests that wait for them.
const MethodFlush = "files.flush"

// Callbacks are the methods that travel the other way, with the types of their requests.
var Callbacks = map[string]reflect.Type{
	server.MethodRecall:     reflect.TypeFor[server.RecallRequest](),
	server.MethodRecallMany: reflect.TypeFor[server.RecallManyRequest](),
	server.MethodTakeover:   reflect.TypeFor[server.TakeoverRequest](),
	server.MethodMoved:      reflect.TypeFor[server.MovedRequest](),
	server.MethodWatched:    reflect.TypeFor[server.WatchedRequest](),
	server.MethodRuns:       reflect.TypeFor[server.RunningRequest](),
	server.MethodSettle:     reflect.TypeFor[server.Caller](),
}

// Offer is what one user may use at a site, and as whom.
type Offer struct {
	UID     uint32                `cbor:"1,keyasint"`
	GID     uint32                `cbor:"2,keyasint"`
	Volumes map[string]ids.Volume `cbor:"3,keyasint,omitempty"`
}

// Call carries a request of the coherence protocol over a link, with the numbers of the site that has the volume.
type Call struct {
	Client uint64        `cbor:"1,keyasint"`
	Limit  time.Duration `cbor:"2,keyasint"`
	Body   []byte        `cbor:"3,keyasint"`

	// A callback lacks these.
	Volume   ids.Volume `cbor:"4,keyasint,omitempty"`
	User     string     `cbor:"5,keyasint,omitempty"` // at the calling site
	UID      uint32     `cbor:"6,keyasint,omitempty"` // as whom the caller believes to act
	Envelope []byte     `cbor:"7,keyasint,omitempty"`
}

// maxLimit bounds Call.Limit.
const maxLimit = time.Minute

// Remaining returns the Limit for a call.
func Remaining(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return time.Until(deadline)
	}
	return maxLimit
}

// Bound applies the Limit.
func (c *Call) Bound(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, min(c.Limit, maxLimit))
}

// numberBits is the part of Call.Client that tells the mounts of one node apart.
const numberBits = 16

// Node returns the node that has the call's client.
func (c *Call) Node() ids.Node { return ids.Node(c.Client >> numberBits) }

// Reply keeps the class of an error, which a link does not.
type Reply struct {
	Body    []byte     `cbor:"1,keyasint,omitempty"`
	Status  []byte     `cbor:"2,keyasint,omitempty"`
	Class   errs.Class `cbor:"3,keyasint,omitempty"`
	Error   string     `cbor:"4,keyasint,omitempty"`
	Revoked bool       `cbor:"5,keyasint,omitempty"` // the user no longer has the volume
	Time    int64      `cbor:"6,keyasint,omitempty"` // of the answering cluster, in Unix nanoseconds
}

// NewReply encodes the results of a handler.
func NewReply(body any, status []byte, err error) Reply {
	if err != nil {
		return Reply{Class: errs.ClassOf(err), Error: cmp.Or(errs.Line(err), "failed")}
	}
	return Reply{Body: wire.MustMarshal(body), Status: status, Time: clock.Cluster().UnixNano()}
}

// maxError bounds the bytes that are kept of another site's error.
const maxError = 600

// Decode returns the reply's error, or fills in body unless that is nil.
func (r *Reply) Decode(body any) error {
	if r.Error != "" {
		return errs.E(r.Class, "", "", "%s", printable.String(r.Error[:min(len(r.Error), maxError)]))
	}
	if body == nil {
		return nil
	}
	return decode(r.Body, body)
}

// maxElements bounds the arrays of a message together.
const maxElements = 1 << 17

func decode(b []byte, message any) error {
	if wire.Elements(b) > maxElements {
		return errInvalid
	}
	return wire.Unmarshal(b, message)
}
