package s3

import (
	"net/http"
	"sync"
)

const (
	// maxXMLMemory bounds the bytes that the XML requests of one server occupy. Further ones get SlowDown.
	maxXMLMemory = 256 << 20
	// maxUserXMLMemory is one user's part of that, so that stalled requests cannot block other users.
	maxUserXMLMemory = maxXMLMemory / 4
)

var errSlowDown = refuse(http.StatusServiceUnavailable, "SlowDown", "Too many large XML requests are in progress. Try again later.")

// xmlMemory estimates the bytes that an XML body occupies: the text, the decoder's buffer, the decoded strings,
// and a structure for each element. A size of -1 means unknown.
func xmlMemory(size int64) int64 {
	const elementSize = 64 // bytes of a decoded element without its text
	if size < 0 {
		size = maxXML
	}
	return 3*size + elementSize*min(size/int64(len("<a/>")), maxXMLTags)
}

// xmlBudget accounts for the memory of the XML requests in progress.
type xmlBudget struct {
	mu    sync.Mutex
	total int64
	users map[uint32]int64
}

func (b *xmlBudget) reserve(uid uint32, n int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.total+n > maxXMLMemory || b.users[uid]+n > maxUserXMLMemory {
		return errSlowDown
	}
	b.total += n
	b.users[uid] += n
	return nil
}

func (b *xmlBudget) release(uid uint32, n int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.total -= n
	if b.users[uid] -= n; b.users[uid] == 0 {
		delete(b.users, uid)
	}
}
