package messages

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/messages/msglog"
)

// An orderer counts time in ticks, which it misses while it is paused or blocked. Its own delays therefore expel nobody.
const (
	// tickEvery is how often an orderer looks at its file, members and retention.
	tickEvery = time.Second
	// memberTicks is how long a member may go without a request: five heartbeats.
	memberTicks = 10
	// idleTicks is how long an orderer outlives its last request. It exceeds memberTicks.
	idleTicks = 15
	// quietTicks is how long an orderer adds no records of its own after a write was refused.
	quietTicks = 10
	// batchBytes is the size of requests at which a batch takes no more.
	batchBytes = 1 << 20
	// maxLinger bounds how long after one batch the next waits for its senders.
	maxLinger = 10 * time.Millisecond
)

// call is a request in an orderer.
type call struct {
	envelope
	ctx  context.Context
	req  *api.ChannelRequest
	done chan result // has space for the result

	arrived moment
	query   msglog.Query
	member  uint64 // the ID of the request's member, or 0
	waited  bool   // for entries
	reload  bool   // it has met damage, and had the log loaded again
	out     msglog.Outcome
	err     error
}

type result struct {
	resp *api.ChannelResponse
	err  error
}

// moment orders the arrivals at an orderer.
type moment struct{ tick, calls uint64 }

// orderer serves one channel.
type orderer struct {
	s       *Service
	starter uint32 // the user who is charged for it
	stop    context.CancelFunc
	callers map[uint32]int // the requests of each user who has some; under Service.mu
	calls   chan *call
	ended   chan struct{}

	log        logFile
	now        moment
	waiting    []*call
	seen       map[uint64]moment // each member's latest request that was not refused
	left       map[uint64]uint64 // the ticks at which members have left; a late request must not join them again
	quietUntil uint64

	streaming   map[string]bool // the senders that the last batch has answered, and that have not sent again
	lingerUntil time.Time
}

func newOrderer(s *Service, env envelope, stop context.CancelFunc) *orderer {
	return &orderer{s: s, starter: env.User.UID, stop: stop, callers: map[uint32]int{}, calls: make(chan *call), ended: make(chan struct{}),
		log:  logFile{ino: env.Ino, files: s.cfg.Files.As(asOrderer), direct: s.cfg.Direct.As(asOrderer), client: s.cfg.Client},
		seen: map[uint64]moment{}, left: map[uint64]uint64{}, streaming: map[string]bool{}}
}

func (o *orderer) submit(ctx context.Context, env envelope, req *api.ChannelRequest) (*api.ChannelResponse, error) {
	// The orderer may read the request after its caller has given up and changed it.
	req = proto.CloneOf(req)
	c := &call{envelope: env, ctx: ctx, req: req, done: make(chan result, 1), query: msglog.Query{From: req.Number}}
	if len(req.Cursor) > 0 {
		ino, payload, ok := o.s.tokens().verify(cursorToken, o.s.tokens().mask(req.Cursor))
		if !ok || ino != env.Ino {
			return nil, errs.E(errs.Invalid, "", "", "the cursor does not belong to this file")
		}
		c.query.Cursor = msglog.ParseCursor(payload)
	}
	who := msglog.Caller{UID: env.User.UID}
	if req.Member != nil {
		c.member = who.ID(req.Member.Session)
	}
	if req.Op == api.ChannelRequest_READ_REPLIES {
		c.query.Asker = who.ID(req.Sender)
	}
	for calls := o.calls; ; calls = nil {
		select {
		case calls <- c:
		case r := <-c.done:
			return r.resp, r.err
		case <-o.ended:
			return nil, errStopping
		case <-ctx.Done():
			return nil, errs.E(errs.Unavailable, "", "", "the file's volume has not answered in time").WithRemedy("unum status")
		}
	}
}

func (o *orderer) run(ctx context.Context) {
	defer close(o.ended)
	ticker := time.NewTicker(tickEvery)
	defer ticker.Stop()
	for used := o.now.tick; ; {
		select {
		case <-ctx.Done():
			return
		case c := <-o.calls:
			first := o.now.calls == 0
			o.gather(c)
			began := time.Now()
			o.step(ctx, first)
			o.lingerUntil = time.Now().Add(min(time.Since(began)/2, maxLinger))
			used = o.now.tick
		case <-ticker.C:
			if o.now.tick++; o.s.cfg.Leaders.Leader(ctx, o.log.ino.Volume()) == o.s.cfg.Self {
				o.step(ctx, true)
			} else { // the members report to another orderer
				o.fail(errNotLeader)
				clear(o.seen)
				o.log.stale = true // a restore may undo what that one writes
			}
			if o.now.tick-used >= idleTicks {
				o.s.retire(o)
			}
		}
	}
}

// gather adds c and the calls that are ready behind it to the waiting ones. It waits briefly for the last batch's
// senders, because concurrent senders would otherwise form two groups that flush in turn.
func (o *orderer) gather(c *call) {
	defer clear(o.streaming)
	for size := 0; ; {
		o.now.calls++
		c.arrived = o.now
		o.waiting = append(o.waiting, c)
		if size += proto.Size(c.req); size >= batchBytes {
			return
		}
		delete(o.streaming, string(c.req.Sender))
		if c = o.next(); c == nil {
			return
		}
	}
}

// next returns another call for the batch, or nil.
func (o *orderer) next() *call {
	select {
	case c := <-o.calls:
		return c
	default:
	}
	if len(o.streaming) == 0 {
		return nil
	}
	select {
	case c := <-o.calls:
		return c
	case <-time.After(time.Until(o.lingerUntil)):
		return nil
	}
}

func (o *orderer) fail(err error) {
	for _, c := range o.waiting {
		c.done <- result{err: err}
	}
	o.waiting = nil
}

// What a batch may write. A batch that the file system refuses is decided again, with less.
const (
	writeAll = iota
	writeAllAgain
	writeNoMessages // and no padding
	writeNothing
)

// step decides all waiting calls, commits their records together, and answers those that need not wait.
// With upkeep it also applies the rules that depend on time.
func (o *orderer) step(ctx context.Context, upkeep bool) {
	defer func() { o.log.window = span{} }()
	o.waiting = slices.DeleteFunc(o.waiting, func(c *call) bool { return c.ctx.Err() != nil })
	now := clock.Wall().UnixNano()
	var refusal error
	for level := writeAll; ; level++ {
		if err := o.log.refresh(ctx); err != nil {
			o.fail(err)
			return
		}
		if level == writeAllAgain && !o.trim(ctx, now, true, 0) {
			continue
		}
		records := o.decide(ctx, now, upkeep, level, refusal)
		if refusal = o.log.commit(ctx, records, level < writeNoMessages); refusal == nil {
			break
		} else if errs.Has(refusal, errs.Unavailable) {
			o.fail(refusal)
			return
		} else if !outOfSpace(refusal) || level == writeNoMessages {
			level, o.quietUntil = writeNothing-1, o.now.tick+quietTicks
		}
	}
	// Trimming costs a flush. Writers need not wait for it, but readers must not get what has expired.
	o.waiting = slices.DeleteFunc(o.waiting, func(c *call) bool { return c.out.Record != nil && !reads(c.req) && o.finish(ctx, c) })
	if upkeep {
		o.trim(ctx, now, false, 0)
	} else {
		o.trim(ctx, now, false, uint64(o.log.state.Settings.MaxBytes)/4)
	}
	o.waiting = slices.DeleteFunc(o.waiting, func(c *call) bool { return o.finish(ctx, c) })
}

// trim frees the expired segments if they have at least so many bytes, and reports whether it did. After a failure
// the next tick tries again.
func (o *orderer) trim(ctx context.Context, now int64, full bool, least uint64) bool {
	s := o.log.state
	n := s.Expired(now, full)
	return n > 0 && s.Segments[n].Start.Offset-s.Segments[0].Start.Offset >= least && o.log.trim(ctx, n) == nil
}

func reads(req *api.ChannelRequest) bool {
	return req.Op == api.ChannelRequest_READ || req.Op == api.ChannelRequest_READ_REPLIES
}

// decide applies the waiting calls to the state, and returns their records.
func (o *orderer) decide(ctx context.Context, now int64, upkeep bool, level int, refusal error) (records []byte) {
	s := o.log.state
	own := level < writeNothing && o.now.tick >= o.quietUntil
	if upkeep && own {
		if absent := o.absent(); len(absent) > 0 {
			records = s.Append(records, &msglog.Record{Time: now, Leave: absent})
		}
	}
	for _, c := range o.waiting {
		c.out, c.err = o.judge(ctx, c, now)
		r := c.out.Record
		switch {
		case c.err != nil || r == nil:
		case c.waited: // its member has left meanwhile, and only a new request may bring it back
			c.out.Record = nil
		case level == writeNothing || level == writeNoMessages && len(r.Messages) > 0:
			c.err = refusal
		default:
			if len(r.Messages) > 0 {
				c.query.Cursor = s.End // where the sender looks for replies
			}
			records = s.Append(records, r)
		}
	}
	// When space is short, a checkpoint must not crowd out an acknowledgement.
	if (len(records) > 0 && level < writeNoMessages || len(records) == 0 && upkeep && own) && s.CheckpointDue(now) {
		records = s.Checkpoint(records, now)
	}
	return records
}

// judge checks a call against the file's current permissions and history, and asks the rules.
func (o *orderer) judge(ctx context.Context, c *call, now int64) (out msglog.Outcome, err error) {
	who := msglog.Caller{UID: c.User.UID, Right: c.Right}
	if c.Right == nil {
		who.Owner = c.User.Owns(&o.log.attr)
		if who.Read, err = o.log.files.Permits(ctx, c.User, o.log.attr, meta.MayRead); err == nil {
			who.Write, err = o.log.files.Permits(ctx, c.User, o.log.attr, meta.MayWrite)
		}
		if err != nil {
			return out, unavailable(err)
		}
	}
	if c.req.Op == api.ChannelRequest_SEND { // an earlier decision may have set it
		c.query.Cursor = msglog.Cursor{}
	}
	if err := o.log.state.Verify(o.log.source(ctx), c.query.Cursor); err != nil {
		return out, err
	}
	leaves := c.req.Op == api.ChannelRequest_LEAVE
	if _, left := o.left[c.member]; left && !leaves {
		return out, errs.E(errs.Invalid, "", "", "the member has left")
	}
	out, err = o.log.state.Decide(c.req, who, now)
	switch {
	case err != nil || c.member == 0:
	case leaves:
		o.left[c.member] = o.now.tick
	case o.seen[c.member].calls < c.arrived.calls:
		o.seen[c.member] = c.arrived
	}
	return out, err
}

// absent returns the members whose requests have stopped.
func (o *orderer) absent() (members []msglog.Member) {
	s := o.log.state
	maps.DeleteFunc(o.seen, func(id uint64, at moment) bool {
		_, member := s.Members[id]
		return !member && o.now.tick-at.tick > memberTicks
	})
	maps.DeleteFunc(o.left, func(_, tick uint64) bool { return o.now.tick-tick > memberTicks })
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		if at, ok := o.seen[id]; !ok { // it joined at an earlier orderer
			o.seen[id] = moment{tick: o.now.tick}
		} else if o.now.tick-at.tick > memberTicks {
			members = append(members, s.Members[id])
		}
	}
	return members
}

// finish answers a decided call, unless it must wait.
func (o *orderer) finish(ctx context.Context, c *call) (answered bool) {
	resp, wait, err := o.respond(ctx, c)
	late := time.Duration(o.now.tick-c.arrived.tick)*tickEvery >= api.ChannelWait
	switch {
	case err != nil:
		c.done <- result{err: err}
	case wait && !late:
		return false
	case resp == nil:
		c.done <- result{err: errs.E(errs.LockHeld, "", "", "the departure of the previous reader cannot be recorded")}
	default:
		if c.query.Cursor != (msglog.Cursor{}) {
			resp.Cursor = o.s.tokens().mask(o.s.tokens().sign(cursorToken, c.Ino, c.query.Cursor.Append(nil)))
		}
		if c.req.Op == api.ChannelRequest_SEND && !c.req.Ask && resp.Count > 0 {
			o.streaming[string(c.req.Sender)] = true
		}
		c.done <- result{resp: resp}
	}
	return true
}

// respond returns the response to a decided call, and whether a later one would be better.
func (o *orderer) respond(ctx context.Context, c *call) (resp *api.ChannelResponse, wait bool, err error) {
	s := o.log.state
	switch rival := c.out.Rival; {
	case c.err != nil:
		return nil, false, c.err
	case rival != 0 && o.seen[rival].calls < c.arrived.calls: // it may be dead
		return nil, true, nil
	case rival != 0 && s.Settings.Port:
		return nil, false, errs.E(errs.Busy, "", "", "the port has another receiver")
	case rival != 0:
		return nil, false, errs.E(errs.Busy, "", "", "another reader with the name %q is connected", c.req.Member.Name)
	}
	resp = &api.ChannelResponse{Number: c.out.Number, Count: c.out.Count}
	switch c.req.Op {
	case api.ChannelRequest_STAT:
		resp.Info = s.Info(c.out.Reads)
	case api.ChannelRequest_AWAIT_SPACE:
		wait = s.Space() == 0
	case api.ChannelRequest_GRANT:
		resp.Handle = o.s.tokens().sign(rightToken, c.Ino, binary.BigEndian.AppendUint64([]byte{byte(c.req.RightKind)}, c.out.Right))
	case api.ChannelRequest_READ, api.ChannelRequest_READ_REPLIES:
		if wait, err = o.read(ctx, c, resp); err != nil {
			return nil, false, err
		}
	}
	return resp, wait, nil
}

func (o *orderer) read(ctx context.Context, c *call, resp *api.ChannelResponse) (wait bool, err error) {
	s, q := o.log.state, &c.query
	if _, joined := s.Members[c.member]; c.member != 0 && !joined { // a port may have another receiver by now
		resp.Number = q.From
		return false, nil
	}
	if s.Settings.Port && c.member != 0 { // another receiver may have been there in between
		q.From = max(q.From, c.out.Number)
	}
	if c.req.OnlyNew && q.From == 0 {
		q.From, q.Cursor = s.End.Number+1, s.End
	}
	resp.Entries, err = s.Scan(o.log.source(ctx), q)
	resp.Number, resp.More = q.From, q.Cursor != s.End
	if errs.Has(err, errs.Corrupt) && !c.reload { // an earlier orderer may have trimmed the log
		c.reload, o.log.stale = true, true
		return true, nil
	}
	wait = c.req.Wait && len(resp.Entries) == 0 && !resp.More
	c.waited = c.waited || wait
	return wait, err
}
