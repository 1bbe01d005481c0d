package server

import (
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/blockrange"
)

// A block can hold bytes of several users' files, so a client node never learns its name. It sees each extent as
// a block of its own, under an alias that is a keyed hash of the real name and the range. An alias grants
// nothing: a read names a file, and a write needs the ticket of an upload.

// maxUploads bounds the incomplete blocks of a client node in one volume. The oldest is dropped first.
const maxUploads = 8

// maxReads bounds the blocks that are being read for a client node in one volume. A few bytes can ask for one.
const maxReads = 16

func (n *clientNode) beginRead(ctx context.Context) (end func(), err error) {
	select {
	case n.reading <- struct{}{}:
		return func() { <-n.reading }, nil
	case <-ctx.Done():
		return nil, errs.E(errs.Busy, "get block", "", "the node's other reads are still in progress")
	}
}

// blockKeys are derived from Clients.Secret.
type blockKeys struct {
	aliases [32]byte
	tickets [32]byte
}

func newBlockKeys(s pki.Secret) blockKeys {
	return blockKeys{s.Derive("block aliases", nil), s.Derive("block tickets", nil)}
}

func (k *blockKeys) alias(block ids.BlockName, from, n uint32) ids.BlockName {
	h := hmac.New(sha256.New, k.aliases[:])
	h.Write(binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(block[:], from), n))
	return ids.BlockName(h.Sum(nil))
}

// stored is the content of a Ticket.
type stored struct {
	Block       ids.BlockName `cbor:"1,keyasint"`
	Size        uint32        `cbor:"2,keyasint"`
	Collections uint64        `cbor:"3,keyasint"` // see meta.Command.Stored
}

// sealer returns the cipher for the tickets of the request's node, user and volume.
func (r *request) sealer() cipher.AEAD {
	key := pki.Secret(r.keys.tickets).Derive("holder", fmt.Appendf(nil, "%d %d %d", uint64(r.who.Node), r.who.UID, uint64(r.volume())))
	block, _ := aes.NewCipher(key[:])              // fails for other key sizes only
	aead, _ := cipher.NewGCMWithRandomNonce(block) // fails for other ciphers only
	return aead
}

func openTicket(aead cipher.AEAD, t Ticket) (s stored, err error) {
	plain, err := aead.Open(nil, nil, t, nil)
	if err != nil {
		return s, meta.NotPermitted("the block ticket is forged, or belongs to another node, user or volume")
	}
	err = wire.Unmarshal(plain, &s)
	return s, err
}

// hideBlocks replaces block names by aliases.
func (r *request) hideBlocks(es []meta.Extent) {
	for i := range es {
		if e := &es[i]; e.Block != nil {
			alias := r.keys.alias(*e.Block, e.From, e.Len)
			e.Block, e.From = &alias, 0
		}
	}
}

// revealBlocks replaces the aliases of uploaded blocks by their names, and refuses all other references.
func (r *request) revealBlocks(q *ApplyRequest) error {
	uploaded := make(map[ids.BlockName]*stored)
	if len(r.tickets) > 0 {
		r.chargeItems(len(r.tickets))
		aead := r.sealer()
		for _, t := range r.tickets {
			s, err := openTicket(aead, t)
			if err != nil {
				return err
			}
			uploaded[r.keys.alias(s.Block, 0, s.Size)] = &s
			q.Stored = min(q.Stored, s.Collections)
		}
	}
	for i := range q.Ops {
		for j := range q.Ops[i].Extents {
			e := &q.Ops[i].Extents[j]
			if e.Block == nil {
				continue
			}
			s := uploaded[*e.Block]
			if s == nil || uint64(e.From)+uint64(e.Len) > uint64(s.Size) {
				return meta.NotPermitted("an extent names bytes that the client has not uploaded")
			}
			e.Block = &s.Block
		}
	}
	return nil
}

// bindCurrent is bind for the node's newest session.
func (r *request) bindCurrent(ctx context.Context) (err error) {
	if r.l, err = r.s.serving(ctx); err != nil {
		return err
	}
	var current ids.Session
	r.l.mu.Lock()
	for id, ss := range r.l.sessions.all() {
		if ss.node == r.who.Node {
			current = max(current, id)
		}
	}
	r.l.mu.Unlock()
	if r.bind(current) != nil {
		return errs.E(errs.Unavailable, "serve", "", "%v has no session", r.who)
	}
	return nil
}

func (r *request) get(ctx context.Context, q *GetRequest) (GetReply, error) {
	if err := r.bindCurrent(ctx); err != nil {
		return GetReply{}, err
	}
	var es []meta.Extent
	err := r.view(ctx, func(v *userView) (err error) {
		if _, err = v.access(q.Ino, meta.MayRead); err == nil {
			es, _, err = v.Extents(q.Ino, q.Off, 1, 1)
		}
		return err
	})
	if err != nil {
		return GetReply{}, err
	}
	if len(es) == 0 || es[0].Block == nil || r.keys.alias(*es[0].Block, es[0].From, es[0].Len) != q.Name {
		return GetReply{}, errs.E(errs.NotFound, "get block", "", "inode %d has another block at offset %d", q.Ino, q.Off)
	}
	e := &es[0]
	if q.From >= e.Len { // Len may reach beyond the end, which a client need not know
		return GetReply{}, meta.NotPermitted("the range is outside the file's extent")
	}
	end, err := r.node.beginRead(ctx)
	if err != nil {
		return GetReply{}, err
	}
	defer end()
	data := make([]byte, min(q.Len, e.Len-q.From))
	part := blockrange.Range{Name: *e.Block, From: e.From + q.From, Dst: data}
	if q.Len >= MinPiece { // the client is downloading the extent
		part.Expected = e.Len
	}
	err = blockrange.ReadOne(ctx, r.Storage, part)
	if errs.Has(err, errs.IO) || errs.Has(err, errs.Corrupt) {
		return GetReply{}, errs.E(errs.NotFound, "get block", "", "no storage node has the content of inode %d at offset %d", q.Ino, q.Off)
	}
	if err != nil {
		return GetReply{}, err
	}
	r.Gate.ChargeWork(r.who.Node, time.Duration(len(data)>>10)*costKiB)
	return GetReply{Data: data, Size: e.Len}, nil
}

// upload is the beginning of a block.
type upload struct {
	uid  uint32
	sum  [32]byte
	data []byte
}

// receive adds a piece to its upload, and returns the bytes so far.
func (r *request) receive(q *PutRequest) []byte {
	n, uid, most := r.node, r.who.UID, maxUploads
	n.mu.Lock()
	n.stalls.uploading = clock.Now().Add(uploadGap)
	n.mu.Unlock()
	if link, _ := r.who.Node.VisitingClient(); link != 0 { // a site chooses how many clients it has, so they share a limit
		n, most = r.s.clientNode(link.VisitingClient(0)), 16*maxUploads
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if q.From == 0 && len(q.Data) == int(q.Size) {
		return q.Data
	}
	u := &upload{uid: uid, sum: q.Sum}
	if i := slices.IndexFunc(n.uploads, func(o *upload) bool { return o.uid == uid && o.sum == q.Sum }); i >= 0 {
		u = n.uploads[i]
		n.uploads = slices.Delete(n.uploads, i, i+1)
	}
	if int(q.From) == len(u.data) {
		u.data = append(u.data, q.Data...)
	}
	if len(u.data) < int(q.Size) {
		n.uploads = append(slices.Delete(n.uploads, 0, max(0, len(n.uploads)+1-most)), u)
	}
	return u.data
}

func (r *request) put(ctx context.Context, q *PutRequest) (PutReply, error) {
	if q.Size == 0 || q.Size > ids.MaxBlock || uint64(q.From)+uint64(len(q.Data)) > uint64(q.Size) {
		return PutReply{}, meta.NotPermitted("the request is malformed")
	}
	if err := r.bindCurrent(ctx); err != nil {
		return PutReply{}, err
	}
	if err := r.mayWrite(); err != nil { // it could write under an earlier leader; see bind
		r.l.mu.Lock()
		defer r.l.mu.Unlock()
		r.ss.client.allowed = ReadWrite
		return PutReply{}, err
	}
	began := time.Now()
	u, err := r.s.cfg.State.totals() // before the block is stored
	if err != nil {
		return PutReply{}, err
	}
	var data []byte
	store, aead := r.Storage.Put, r.sealer()
	if q.Ticket != nil {
		s, err := openTicket(aead, q.Ticket)
		if err != nil {
			return PutReply{}, err
		}
		r.Gate.ChargeWork(r.who.Node, time.Duration(s.Size>>10)*costKiB)
		end, err := r.node.beginRead(ctx)
		if err != nil {
			return PutReply{}, err
		}
		defer end()
		if data, err = r.Storage.Get(ctx, s.Block); err != nil {
			return PutReply{}, errs.E(errs.NotFound, "put block", "", "the block must be uploaded again")
		}
		store = r.Storage.PutAgain
	} else {
		free, _ := r.Storage.Room(r.volume())
		if err := r.admitBytes(free, len(q.Data)); err != nil {
			return PutReply{}, err
		}
		if data = r.receive(q); len(data) < int(q.Size) {
			return PutReply{Next: uint32(len(data))}, nil
		}
	}
	s := stored{Size: uint32(len(data)), Collections: u.Collections}
	if s.Block, err = store(ctx, r.volume(), data); err != nil {
		return PutReply{}, err
	}
	return PutReply{Name: r.keys.alias(s.Block, 0, s.Size), Ticket: aead.Seal(nil, nil, wire.MustMarshal(s), nil), Took: time.Since(began)}, nil
}

// reclaim bounds the need, so that a client node cannot cause collections while there is space.
func (r *request) reclaim(ctx context.Context, q *ReclaimRequest) (uint64, error) {
	if err := cmp.Or(r.mayWrite(), r.bindCurrent(ctx)); err != nil {
		return 0, err
	}
	return r.Storage.Reclaim(ctx, r.volume(), min(q.Need, maxOverQuota)), nil
}
