package proxy

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobnet"
)

// A request asks a replica's node for a connection. The client's node has decided that the client may have it.
type request struct {
	job ids.Job
	jobnet.Call
	anyHealth bool // the replica need not be healthy
	resumable bool // set unless resume is: a node of release 0.5 can suspend the connection only then
	resume    bool // the tunnel is to continue a suspended connection, whose ID is in place of the client
}

// requestSize is the size in bytes of a request: job, port, flags and client.
const requestSize = 8 + 2 + 1 + 16

func (r *request) flags() [5]*bool {
	return [...]*bool{&r.UDP, &r.Peer, &r.anyHealth, &r.resumable, &r.resume}
}

func (r request) append(b []byte) []byte {
	var flags byte
	for bit, set := range r.flags() {
		if *set {
			flags |= 1 << bit
		}
	}
	client := r.Client.As16()
	b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint64(b, uint64(r.job)), r.Port)
	return append(append(b, flags), client[:]...)
}

func parseRequest(b [requestSize]byte) (r request) {
	r.job, r.Port = ids.Job(binary.BigEndian.Uint64(b[:])), binary.BigEndian.Uint16(b[8:])
	for bit, set := range r.flags() {
		*set = b[10]&(1<<bit) != 0
	}
	if client := netip.AddrFrom16([16]byte(b[11:])); client != netip.IPv6Unspecified() {
		r.Client = client.Unmap()
	}
	return r
}

// An answer is the byte that a request gets. All but accepted are also errors.
type answer byte

const (
	declined answer = iota
	_               // reserved
	unhealthy
	notListening
	accepted // a resumeID follows
	notYet   // the daemon is stopping or starting, so the connection must be resumed later
)

func reply(c net.Conn, a answer) bool {
	_, err := c.Write([]byte{byte(a)})
	return err == nil
}

// readAnswer also returns the connection's ID, if the answer is accepted.
func readAnswer(c io.Reader) (_ answer, id resumeID, err error) {
	var got [1]byte
	if _, err = io.ReadFull(c, got[:]); err == nil && answer(got[0]) == accepted {
		_, err = io.ReadFull(c, id[:])
	}
	return answer(got[0]), id, err
}

func (a answer) Error() string {
	switch a {
	case unhealthy:
		return "the replica is not healthy"
	case notListening:
		return "nothing listens on the replica's port"
	}
	return "the replica takes no connections"
}
