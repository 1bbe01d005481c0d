package nfs

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/nfs/xdr"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

const alice, bob = 1000, 1001

// A rig is a file system of two nodes, and the shares of one domain.
type rig struct {
	t           testing.TB
	cluster     *sharefstest.Cluster
	nodes       []*sharefs.Service
	daemons     [2]*Node
	patience    atomic.Int64 // a time.Duration
	unfinalized atomic.Bool
	domain      uint64
	exports     [2]atomic.Pointer[[]*share.Export]
	remove      map[string]func()
}

func newRig(t testing.TB) *rig {
	cluster := sharefstest.NewCluster(t, 2)
	return rigOn(t, cluster)
}

func rigOn(t testing.TB, cluster *sharefstest.Cluster) *rig {
	r := &rig{t: t, cluster: cluster, domain: random(), remove: map[string]func(){}}
	for i := range r.exports {
		r.daemons[i] = NewNode()
		r.nodes = append(r.nodes, cluster.Nodes[i].Service)
		r.exports[i].Store(new([]*share.Export))
	}
	r.share("s", nil)
	return r
}

// inVersions runs a test for all minor versions, each with a server and a client of its own.
func inVersions(t *testing.T, test func(t *testing.T, r *rig, s *testServer, c *testClient)) {
	t.Parallel()
	cluster := sharefstest.NewCluster(t, 2)
	for minor := range uint32(maxMinor + 1) {
		t.Run(fmt.Sprintf("4.%d", minor), func(t *testing.T) {
			r := rigOn(t, cluster)
			s := r.serve(0)
			test(t, r, s, s.mount(minor, "a"))
		})
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// view is root's direct access to a node's files.
func (r *rig) view(node int) *sharefs.View {
	return r.nodes[node].Open(sharefs.Options{Root: sharefstest.Root}).As(inproc.Who{})
}

// share shares a new directory that everybody may write, with 127.0.0.1 and 127.0.0.2 on any port.
func (r *rig) share(name string, change func(*share.Share)) share.Share {
	ctx, view := r.t.Context(), r.view(0)
	dir := must(view.Mkdir(ctx, sharefstest.Root, fmt.Sprint(name, r.domain), 0o777))
	s := share.Share{ID: random(), Name: name, Root: dir.ID, NFS: true, AnyPort: true,
		Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/30")}}
	if change != nil {
		change(&s)
	}
	options := sharefs.Options{Root: s.Root, ReadOnly: s.ReadOnly, Snapshots: true}
	binary.BigEndian.PutUint64(options.HandleKey[:], s.ID)
	removed := make(chan struct{})
	for i, node := range r.nodes {
		all := append(slices.Clone(*r.exports[i].Load()), &share.Export{Share: s, FS: node.Open(options), Removed: removed})
		r.exports[i].Store(&all)
	}
	r.remove[name] = func() {
		close(removed)
		for i := range r.exports {
			rest := slices.DeleteFunc(slices.Clone(*r.exports[i].Load()), func(e *share.Export) bool { return e.ID == s.ID })
			r.exports[i].Store(&rest)
		}
	}
	return s
}

// direct returns root's view of the share "s" on a node, and the file of that name in it.
func (r *rig) direct(node int, name string) (*sharefs.View, sharefs.File) {
	view := (*r.exports[node].Load())[0].FS.As(inproc.Who{})
	return view, must(view.Walk(r.t.Context(), name))
}

// lockedByOthers reports whether an ordinary lock on the second node would conflict anywhere in a file.
func (r *rig) lockedByOthers(id sharefs.ID) bool {
	f := must(r.view(1).Open(r.t.Context(), id, true, true))
	defer f.Close()
	_, found, err := f.TestLock(r.t.Context(), sharefs.Lock{Owner: 1, End: meta.LockEnd, Write: true})
	return must(found, err)
}

type testServer struct {
	*server
	t      testing.TB
	addr   string
	ticks  chan time.Time
	done   chan struct{}
	err    error // valid when done is closed
	cancel context.CancelCauseFunc
}

func (r *rig) endpoint(node int) share.Endpoint {
	return share.Endpoint{Domain: r.domain, Files: r.nodes[node], Log: slog.New(slog.NewTextHandler(r.t.Output(), nil)),
		Patience: func() time.Duration { return time.Duration(r.patience.Load()) },
		Version: func() clusterversion.Version {
			if r.unfinalized.Load() {
				return clusterversion.Oldest
			}
			return clusterversion.Newest
		},
		Exports: func() []*share.Export { return *r.exports[node].Load() },
		User: func(uid, gid uint32, groups []uint32) inproc.Who {
			return inproc.Who{UID: uid, GID: gid, Groups: groups}
		}}
}

// serve starts a server whose time passes only in elapse.
func (r *rig) serve(node int) *testServer {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	s := &testServer{server: r.daemons[node].newServer(r.endpoint(node)), t: r.t, addr: l.Addr().String(), ticks: make(chan time.Time), done: make(chan struct{})}
	ctx, cancel := context.WithCancelCause(context.Background())
	s.cancel = cancel
	go func() {
		s.err = s.server.serve(ctx, l, s.ticks)
		close(s.done)
	}()
	r.t.Cleanup(s.stop)
	return s
}

func (s *testServer) stop() {
	s.cancel(nil)
	<-s.done
}

// elapse returns when n ticks have had their effects. One more is then under way.
func (s *testServer) elapse(n int) {
	for range n + 1 {
		s.ticks <- time.Time{}
	}
}

// tally returns 0 if the server holds no records and no opens.
func (s *testServer) tally() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.records + len(s.recordsAt) + len(s.opens)
}

// raw is XDR that is already encoded, or fixed-length data.
type raw []byte

func encode(values ...any) raw {
	var w xdr.Writer
	for _, v := range values {
		switch v := v.(type) {
		case int:
			w.Uint32(uint32(v))
		case uint32:
			w.Uint32(v)
		case opcode:
			w.Uint32(uint32(v))
		case access:
			w.Uint32(uint32(v))
		case fileType:
			w.Uint32(uint32(v))
		case uint64:
			w.Uint64(v)
		case bool:
			w.Bool(v)
		case string:
			w.String(v)
		case raw:
			w.Fixed(v)
		case bitmap:
			v.write(&w)
		case stateID:
			w.Fixed(encode(v.seq, v.client, v.number))
		default:
			panic(fmt.Sprintf("cannot encode %T", v))
		}
	}
	return w.Buf
}

// attrs encodes one attribute.
func attrs(a attribute, value ...any) raw { return encode(bitmapOf(a), string(encode(value...))) }

var noAttrs = encode(0, 0)

func putFH(h string) raw { return encode(opPutFH, h) }

// A testClient sends requests one at a time. Its handles are strings.
type testClient struct {
	t        testing.TB
	conn     net.Conn
	minor    uint32
	name     string
	verifier uint64
	uid      uint32

	xid     uint32
	id      uint64
	session raw
	seq     uint32 // of slot 0
	openSeq map[string]uint32
	root    string // of the share "s"
	last    []byte // the last request
}

func (s *testServer) dial(minor uint32, name string, host byte) *testClient {
	c := &testClient{t: s.t, minor: minor, name: name, verifier: 1, uid: alice, xid: uint32(random())}
	c.connect(s, host)
	return c
}

func (c *testClient) connect(s *testServer, host byte) {
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IP{127, 0, 0, host}}}
	conn := must(d.Dial("tcp", s.addr))
	conn.SetDeadline(time.Now().Add(5 * time.Minute))
	c.t.Cleanup(func() { conn.Close() })
	c.conn = conn
}

func (s *testServer) mount(minor uint32, name string) *testClient {
	return s.mountFrom(minor, name, 1)
}

func (s *testServer) mountFrom(minor uint32, name string, host byte) *testClient {
	c := s.dial(minor, name, host)
	c.introduce()
	c.reclaimComplete()
	c.root = c.handle(encode(opPutRootFH), encode(opLookup, "s"))
	return c
}

func (c *testClient) byVersion(in40, later status) status {
	return []status{in40, later}[min(c.minor, 1)]
}

func (c *testClient) hello() raw {
	if c.minor == 0 {
		return encode(opSetClientID, c.verifier, c.name, 0, "tcp", "0.0.0.0.0.0", 0)
	}
	return encode(opExchangeID, c.verifier, c.name, 0, protectNone, 0)
}

func createSession(id uint64, seq uint32) raw {
	channel := encode(0, 2<<20, 2<<20, 2000, 16, 4, 0)
	return encode(opCreateSession, id, seq, 2, channel, channel, 0, 1, 0)
}

func (c *testClient) introduce() {
	c.session, c.seq, c.openSeq = nil, 0, map[string]uint32{}
	r := c.want(ok, c.hello())
	if c.id = r.Uint64(); c.minor == 0 {
		c.want(ok, encode(opSetClientIDConfirm, c.id, r.Uint64()))
	} else {
		c.session = c.want(ok, createSession(c.id, r.Uint32())).Fixed(16)
	}
}

func (c *testClient) reclaimComplete() {
	if c.minor > 0 {
		c.want(ok, encode(opReclaimComplete, false))
	}
}

func (c *testClient) renew(want status) {
	c.t.Helper()
	if c.minor == 0 {
		c.want(want, encode(opRenew, c.id))
	} else {
		c.want(want)
	}
}

func (c *testClient) send(request []byte) error {
	_, err := c.conn.Write(append(encode(1<<31|len(request)), request...))
	return err
}

// exchange sends a record and returns the reply from its accept status on.
func (c *testClient) exchange(request []byte) []byte {
	c.t.Helper()
	c.last = request
	if err := c.send(request); err != nil {
		c.t.Fatal(err)
	}
	return c.receive()
}

func (c *testClient) receive() []byte {
	c.t.Helper()
	var mark [4]byte
	_, err := io.ReadFull(c.conn, mark[:])
	reply := make([]byte, binary.BigEndian.Uint32(mark[:])&^(1<<31))
	if err == nil {
		_, err = io.ReadFull(c.conn, reply)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return reply[20:]
}

func compoundOf(minor uint32, ops ...raw) raw {
	return slices.Concat(encode("", minor, len(ops)), slices.Concat(ops...))
}

// request encodes a COMPOUND, which starts with SEQUENCE if the client has a session.
func (c *testClient) request(ops ...raw) []byte {
	if c.session != nil {
		c.seq++
		ops = append([]raw{encode(opSequence, c.session, c.seq, 0, 0, false)}, ops...)
	}
	c.xid++
	credential := string(encode(0, "host", c.uid, c.uid, 1, c.uid))
	return encode(c.xid, 0, 2, program, version, procedureCompound, 1, credential, 0, 0, compoundOf(c.minor, ops...))
}

// parse returns a reply's status, and its results from the first that has a body on.
func (c *testClient) parse(reply []byte) (status, *xdr.Reader) {
	c.t.Helper()
	r := xdr.NewReader(reply)
	if accept := r.Uint32(); accept != 0 {
		c.t.Fatalf("accept status %d", accept)
	}
	st := status(r.Uint32())
	r.Opaque(0)
	for range r.Uint32() {
		code, result := opcode(r.Uint32()), status(r.Uint32())
		if code == opSequence && result == ok {
			r.Fixed(36)
		} else if !slices.Contains([]opcode{opPutFH, opPutRootFH, opLookup, opLookupP, opSaveFH, opRestoreFH}, code) {
			break
		}
	}
	return st, r
}

func (c *testClient) want(want status, ops ...raw) *xdr.Reader {
	c.t.Helper()
	st, r := c.parse(c.exchange(c.request(ops...)))
	if st != want {
		c.t.Fatalf("status %d, want %d", st, want)
	}
	return r
}

// twice sends a request, and then again, in version 4.1 on a new connection. Both must get the same reply.
func (c *testClient) twice(s *testServer, ops ...raw) *xdr.Reader {
	c.t.Helper()
	reply := c.exchange(c.request(ops...))
	if c.minor > 0 {
		c.connect(s, 1)
	}
	st, r := c.parse(reply)
	if again := c.exchange(c.last); st != ok || !slices.Equal(reply, again) {
		c.t.Fatalf("reply %x, then %x", reply, again)
	}
	return r
}

func (c *testClient) handle(ops ...raw) string {
	c.t.Helper()
	return c.want(ok, append(ops, encode(opGetFH))...).String(maxHandle)
}

func (c *testClient) lookup(dir, name string) string {
	c.t.Helper()
	return c.handle(putFH(dir), encode(opLookup, name))
}

// attr returns the value of one attribute.
func (c *testClient) attr(h string, a attribute) *xdr.Reader {
	c.t.Helper()
	r := c.want(ok, putFH(h), encode(opGetAttr, bitmapOf(a)))
	if got := readBitmap(r); got != bitmapOf(a) {
		c.t.Fatalf("attributes %x, want number %d", got, a)
	}
	return xdr.NewReader(r.Opaque(maxOpaque))
}

func (c *testClient) nextSeq(owner string) uint32 {
	c.openSeq[owner]++
	return c.openSeq[owner]
}

// A testFile is an open file of one open owner, with the locks of one lock owner.
type testFile struct {
	c       *testClient
	owner   string
	handle  string
	id      stateID
	lockID  stateID
	lockSeq uint32
}

var existing = encode(false)

func unchecked(mode int) raw { return encode(true, createUnchecked, attrs(attrMode, mode)) }

func byName(name string) raw { return encode(claimName, name) }

func (c *testClient) openOp(owner string, want, deny access, how, claim raw) raw {
	return encode(opOpen, c.nextSeq(owner), want, deny, c.id, owner, how, claim)
}

// opened parses the results of OPEN and GETFH.
func (c *testClient) opened(owner string, r *xdr.Reader) *testFile {
	f := &testFile{c: c, owner: owner, id: readStateID(r)}
	r.Fixed(24)
	readBitmap(r)
	r.Fixed(12)
	f.handle = r.String(maxHandle)
	return f
}

func (c *testClient) open(st status, owner, name string, want, deny access, how raw) *testFile {
	c.t.Helper()
	return c.opened(owner, c.want(st, putFH(c.root), c.openOp(owner, want, deny, how, byName(name)), encode(opGetFH)))
}

func (c *testClient) create(name string) *testFile {
	c.t.Helper()
	return c.open(ok, "owner", name, accessBoth, 0, unchecked(0o666))
}

func (f *testFile) reclaim(st status) {
	c := f.c
	c.t.Helper()
	r := c.want(st, putFH(f.handle), c.openOp(f.owner, accessBoth, 0, existing, encode(claimPrevious, 0)))
	f.id, f.lockID, f.lockSeq = readStateID(r), stateID{}, 0
}

func (f *testFile) closeOp() raw { return encode(opClose, f.c.nextSeq(f.owner), f.id) }

func (f *testFile) close() {
	f.c.t.Helper()
	f.c.want(ok, putFH(f.handle), f.closeOp())
}

// write returns the verifier.
func (f *testFile) write(st status, offset uint64, stable int, data string) uint64 {
	f.c.t.Helper()
	r := f.c.want(st, putFH(f.handle), encode(opWrite, f.id, offset, stable, data))
	if n, how := r.Uint32(), r.Uint32(); st == ok && (int(n) != len(data) || int(how) < stable) {
		f.c.t.Fatalf("wrote %d bytes with stability %d", n, how)
	}
	return r.Uint64()
}

func (f *testFile) read(st status, offset uint64, count int) (data string, eof bool) {
	f.c.t.Helper()
	r := f.c.want(st, putFH(f.handle), encode(opRead, f.id, offset, count))
	eof = r.Bool()
	return r.String(maxIO), eof
}

func (f *testFile) lockOp(kind int, reclaim bool, offset, length uint64) raw {
	f.lockSeq++
	locker := encode(false, f.lockID, f.lockSeq)
	if f.lockID == (stateID{}) {
		locker = encode(true, f.c.nextSeq(f.owner), f.id, f.lockSeq, f.c.id, "locker of "+f.owner)
	}
	return encode(opLock, kind, reclaim, offset, length, locker)
}

func (f *testFile) change(st status, op raw) *xdr.Reader {
	f.c.t.Helper()
	r := f.c.want(st, putFH(f.handle), op)
	if st == ok {
		f.lockID = readStateID(r)
	}
	return r
}

func (f *testFile) lock(st status, kind int, offset, length uint64) *xdr.Reader {
	f.c.t.Helper()
	return f.change(st, f.lockOp(kind, false, offset, length))
}

func (f *testFile) unlock(offset, length uint64) {
	f.c.t.Helper()
	f.lockSeq++
	f.change(ok, encode(opLockU, lockWrite, f.lockSeq, f.lockID, offset, length))
}

// list reads one page of a directory.
func (c *testClient) list(dir string, cookie uint64, size int, want bitmap) (names []string, next uint64, eof bool) {
	c.t.Helper()
	r := c.want(ok, putFH(dir), encode(opReadDir, cookie, uint64(0), size, size, want))
	if len(r.Rest()) > size {
		c.t.Fatalf("a page of %d bytes, limit %d", len(r.Rest()), size)
	}
	r.Uint64()
	for r.Bool() {
		next = r.Uint64()
		names = append(names, r.String(255))
		readBitmap(r)
		r.Opaque(maxOpaque)
	}
	if eof = r.Bool(); r.Failed() {
		c.t.Fatal("a malformed listing")
	}
	return names, next, eof
}

func equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}
