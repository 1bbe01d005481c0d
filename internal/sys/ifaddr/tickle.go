package ifaddr

import (
	"cmp"
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// tickleLimit bounds the sending of one round, which blocks while packets wait for absent neighbours.
const tickleLimit = 200 * time.Millisecond

// Connection is a TCP connection to a port of an IPv4 address.
type Connection struct {
	Port       uint16  `cbor:"1,keyasint"`
	Client     [4]byte `cbor:"2,keyasint"`
	ClientPort uint16  `cbor:"3,keyasint"`
}

// Tickle ends connections to addr that this machine does not have. It sends each client an acknowledgement with a
// wrong sequence number. The client answers with the right one, and this kernel answers that with a reset.
// A connection that both ends still have is not harmed.
func Tickle(addr netip.Addr, conns []Connection) error {
	raw, err := net.ListenIP("ip4:tcp", &net.IPAddr{IP: addr.AsSlice()})
	if err == nil {
		defer raw.Close()
		err = raw.SetWriteDeadline(time.Now().Add(tickleLimit))
		for _, c := range conns {
			_, failed := raw.WriteToIP(c.acknowledgement(addr), &net.IPAddr{IP: c.Client[:]})
			err = cmp.Or(err, failed)
		}
	}
	return errs.Wrap(err, "end old connections to", addr.String())
}

func (c Connection) acknowledgement(from netip.Addr) []byte {
	const size, flagACK = 20, 0x10
	segment := make([]byte, size)
	binary.BigEndian.PutUint16(segment, c.Port)
	binary.BigEndian.PutUint16(segment[2:], c.ClientPort)
	segment[12], segment[13] = size/4<<4, flagACK
	binary.BigEndian.PutUint16(segment[14:], 1024) // any open window
	sum := uint32(unix.IPPROTO_TCP + size)
	for word := range slices.Chunk(slices.Concat(from.AsSlice(), c.Client[:], segment), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	binary.BigEndian.PutUint16(segment[16:], ^uint16(sum))
	return segment
}
