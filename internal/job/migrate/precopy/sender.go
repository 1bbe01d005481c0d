package precopy

import (
	"cmp"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

const (
	// readSize is how many bytes are read at a time, so that they are still in the processor's cache when they are hashed.
	readSize = 256 << 10
	// sparsest is the largest ratio of a mapping's size to its used part for which a round searches the mapping.
	sparsest = 1024
	// fewestPages is how many pages a block needs before it is sent ahead of the freeze. Its hashes fill two.
	fewestPages = 8
	// maxRounds bounds the rounds while the job runs.
	maxRounds = 8
	// littleData is the size of a round, in bytes, after which another is not worth its time.
	littleData = 4 << 20
)

// hash is the GMAC of a page. Its key is random, and neither the key nor a hash leaves the Sender. Two different
// pages then have the same hash with a probability below 2^-115, even if the job chooses them to.
type hash [16]byte

// sentBlock describes what the Store has of a block.
type sentBlock struct {
	pages  pageSet
	hashes []hash // by page
}

// Sender is the old node's side.
type Sender struct {
	send func(*Update, []byte) error
	mac  cipher.AEAD

	mu   sync.Mutex // guards the map; a block belongs to the worker that reads it
	sent map[Block]*sentBlock
}

// NewSender returns one that calls send, from several goroutines, for each update. send must not keep the bytes.
// Updates must reach the Store in the order in which the calls return.
func NewSender(send func(*Update, []byte) error) (*Sender, error) {
	key := make([]byte, 16)
	rand.Read(key)
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	mac, err := cipher.NewGCM(block)
	return &Sender{send: send, mac: mac, sent: map[Block]*sentBlock{}}, err
}

// Converge sends the memory of running processes, in rounds for as long as those become clearly smaller. list returns
// the processes' PIDs on this node, by those in the job.
func (s *Sender) Converge(ctx context.Context, list func() (map[int]int, error)) (rounds int, err error) {
	for previous := int64(0); ; {
		here, err := list()
		if err != nil {
			return rounds, err
		}
		sent, err := s.round(ctx, here)
		if rounds++; err != nil || rounds == maxRounds || sent <= littleData || rounds > 1 && sent > previous/4*3 {
			return rounds, err
		}
		previous = sent
	}
}

// round sends what has changed in running processes, and returns how many bytes that was.
func (s *Sender) round(ctx context.Context, here map[int]int) (int64, error) {
	open, memory := processes{}, map[int][]criu.Run{}
	defer open.close()
	for inner, pid := range here {
		p, err := openProcess(pid, os.O_RDONLY)
		if err != nil {
			continue // it has ended
		}
		open[inner] = p
		for _, m := range mappingsOf(pid) {
			if m.Size/sparsest <= uint64(m.used) {
				memory[inner] = append(memory[inner], m.Run)
			}
		}
	}
	return s.sendBlocks(ctx, open, blocksOf(memory), false)
}

// Finish brings the Store up to date with the memory that the images of frozen processes lack.
func (s *Sender) Finish(ctx context.Context, here map[int]int, memory map[int][]criu.Run) (err error) {
	open := processes{}
	defer open.close()
	for inner := range memory {
		p, err := openProcess(here[inner], os.O_RDONLY)
		if err != nil {
			return errs.Wrap(err, "read the memory of", fmt.Sprint("process ", inner))
		}
		open[inner] = p
	}
	_, err = s.sendBlocks(ctx, open, blocksOf(memory), true)
	return err
}

// Discard empties the Store.
func (s *Sender) Discard() error { return s.dropOthers(nil) }

// dropOthers has the Store free all blocks but these.
func (s *Sender) dropOthers(kept map[Block]pageSet) error {
	for b := range s.sent {
		if _, ok := kept[b]; !ok {
			delete(s.sent, b)
			if err := s.send(&Update{Block: b}, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

func sorted(blocks map[Block]pageSet) []Block {
	return slices.SortedFunc(maps.Keys(blocks), func(a, b Block) int { return cmp.Or(cmp.Compare(a.PID, b.PID), cmp.Compare(a.Addr, b.Addr)) })
}

func (s *Sender) sendBlocks(ctx context.Context, open processes, blocks map[Block]pageSet, frozen bool) (int64, error) {
	if err := s.dropOthers(blocks); err != nil {
		return 0, err
	}
	workers := allWorkers()
	if !frozen { // the job needs processors too
		workers = max(workers/2, 1)
	}
	var bytes atomic.Int64
	err := inParallel(ctx, workers, sorted(blocks), func(b Block, buf []byte) error {
		changed, err := s.readChanges(open[b.PID], b, blocks[b], frozen, buf)
		size := changed.count() * pageSize
		if err != nil || size == 0 {
			return errs.Wrap(err, "read the memory of", fmt.Sprint("process ", b.PID))
		}
		bytes.Add(int64(size))
		return s.send(&Update{b, changed}, buf[:size])
	})
	return bytes.Load(), err
}

// readChanges puts into buf those of the wanted pages that the Store lacks, and counts them as sent. Of a running
// process it skips what is unreadable, swapped out or shared: most children that share pages are gone before the freeze.
func (s *Sender) readChanges(p *process, b Block, wanted pageSet, frozen bool, buf []byte) (changed pageSet, err error) {
	if !frozen {
		_, own, _ := p.pages(b.Addr) // after an error, none is its own
		if wanted = own.and(wanted); wanted.count() < fewestPages {
			return changed, nil
		}
	}
	sent := s.blockSent(b, frozen)
	var nonce [12]byte // the same for all pages, so that their hashes can be compared
	var sum hash
	for first, n := range wanted.runs(max(readSize/pageSize, 1)) {
		read := buf[:n*pageSize]
		if err := p.read(b.Addr+uint64(first*pageSize), read); err != nil && frozen {
			return changed, err
		} else if err != nil {
			continue
		}
		for i := first; i < first+n; i, read = i+1, read[pageSize:] {
			if sent != nil {
				s.mac.Seal(sum[:0], nonce[:], nil, read[:pageSize])
				if sent.pages.has(i) && sent.hashes[i] == sum {
					continue
				}
				sent.pages.add(i)
				sent.hashes[i] = sum
			}
			changed.add(i)
			buf = buf[copy(buf, read[:pageSize]):]
		}
	}
	return changed, nil
}

// blockSent returns what the Store has of a block. In the last round it returns nil for a new block, whose hashes nobody needs.
func (s *Sender) blockSent(b Block, last bool) *sentBlock {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sent[b] == nil && !last {
		s.sent[b] = &sentBlock{hashes: make([]hash, blockPages)}
	}
	return s.sent[b]
}
