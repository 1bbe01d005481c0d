// Package wol sends Wake-on-LAN packets, and finds out whether a network card listens for them.
//
// A packet is a bare Ethernet frame to one card. It has no IP header, so no router forwards it.
package wol

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// etherType marks a magic packet.
const etherType = 0x0842

// ParseMAC reads the Ethernet address of one card.
func ParseMAC(text string) (net.HardwareAddr, error) {
	mac, err := net.ParseMAC(text)
	if err != nil || len(mac) != 6 || mac[0]&1 != 0 {
		return nil, errs.E(errs.Invalid, "", "", "%q is not the MAC address of a network card", text)
	}
	return mac, nil
}

// Interface returns the Ethernet interface that has addr, or else one in whose subnet it lies.
func Interface(addr netip.Addr) (found *net.Interface, err error) {
	all, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, ifi := range all {
		if ifi.Flags&net.FlagUp == 0 || len(ifi.HardwareAddr) != 6 {
			continue
		}
		addrs, _ := ifi.Addrs() // it may just have been removed
		for _, a := range addrs {
			if subnet, ok := a.(*net.IPNet); ok && (subnet.IP.Equal(addr.AsSlice()) || found == nil && subnet.Contains(addr.AsSlice())) {
				found = &ifi
			}
		}
	}
	if found == nil {
		return nil, errs.E(errs.NotFound, "", "", "no Ethernet interface is in the subnet of %v", addr)
	}
	return found, nil
}

// Enabled reports whether a magic packet to the interface wakes this machine.
func Enabled(ifi *net.Interface) bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	info := struct { // ethtool_wolinfo
		cmd, _, enabled uint32
		_               [8]byte
	}{cmd: unix.ETHTOOL_GWOL}
	req := struct { // ifreq
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		_    [16]byte
	}{data: unsafe.Pointer(&info)}
	copy(req.name[:], ifi.Name)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&req)))
	return errno == 0 && info.enabled&unix.WAKE_MAGIC != 0
}

// Send sends one magic packet.
func Send(ifi *net.Interface, mac net.HardwareAddr) error {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		defer unix.Close(fd)
		to := &unix.SockaddrLinklayer{Protocol: binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, etherType)), Ifindex: ifi.Index}
		to.Halen = uint8(copy(to.Addr[:], mac))
		err = unix.Sendto(fd, append(bytes.Repeat([]byte{0xff}, 6), bytes.Repeat(mac, 16)...), 0, to)
	}
	return errs.Wrap(err, "send a Wake-on-LAN packet on", ifi.Name)
}
