package vm

import (
	"bytes"
	"encoding/binary"
	"net"
	"slices"
)

// Seed is what cloud-init in the guest reads from its NoCloud data source.
type Seed struct {
	Instance string   `cbor:"1,keyasint"` // cloud-init configures each instance once
	Hostname string   `cbor:"2,keyasint"`
	Keys     []string `cbor:"3,keyasint,omitempty"` // public SSH keys of the default user

	// Without an address the guest uses DHCP.
	Address     string   `cbor:"4,keyasint,omitempty"` // with its prefix length
	Gateway     string   `cbor:"5,keyasint,omitempty"`
	Nameservers []string `cbor:"6,keyasint,omitempty"`
}

// image returns the seed's disk, which is the same on every node. The files are JSON, which is valid YAML.
func (s *Seed) image(mac net.HardwareAddr) []byte {
	files := []isoFile{{"META-DATA", jsonText(object{"instance-id": s.Instance, "local-hostname": s.Hostname, "public-keys": append([]string{}, s.Keys...)})}}
	if s.Address != "" {
		subnet := object{"type": "static", "address": s.Address}
		if s.Gateway != "" {
			subnet["gateway"] = s.Gateway
		}
		if len(s.Nameservers) > 0 {
			subnet["dns_nameservers"] = s.Nameservers
		}
		link := object{"type": "physical", "name": "eth0", "mac_address": mac.String(), "subnets": []object{subnet}}
		files = append(files, isoFile{"NETWORK-CONFIG", jsonText(object{"version": 1, "config": []object{link}})})
	}
	return iso9660("CIDATA", append(files, isoFile{"USER-DATA", "#cloud-config\n{}\n"}))
}

// isoFile is a file in the root directory. Linux shows its name in lower case.
type isoFile struct{ name, content string }

// iso9660 returns a file system (ECMA-119) with a few files, which must be in order of name.
func iso9660(label string, files []isoFile) []byte {
	const size = 2048 // of a sector
	const (
		primary = 16 + iota
		terminator
		pathsLittle
		pathsBig
		root
		firstFile
	)
	le, be := binary.LittleEndian, binary.BigEndian
	both16 := func(n int) []byte { return be.AppendUint16(le.AppendUint16(nil, uint16(n)), uint16(n)) }
	both32 := func(n int) []byte { return be.AppendUint32(le.AppendUint32(nil, uint32(n)), uint32(n)) }
	record := func(name string, sector, length int, flags byte) []byte {
		epoch := []byte{70, 1, 1, 0, 0, 0, 0}
		r := slices.Concat([]byte{0, 0}, both32(sector), both32(length), epoch, []byte{flags, 0, 0}, both16(1), []byte{byte(len(name))}, []byte(name))
		r = append(r, make([]byte, len(r)%2)...)
		r[0] = byte(len(r))
		return r
	}
	const isDirectory = 2
	image := make([]byte, firstFile*size)
	self := record("\x00", root, size, isDirectory)
	entries := slices.Concat(self, record("\x01", root, size, isDirectory))
	for _, f := range files {
		entries = append(entries, record(f.name+".;1", len(image)/size, len(f.content), 0)...)
		image = append(image, f.content...)
		image = append(image, make([]byte, -len(image)&(size-1))...)
	}
	image = append(image, make([]byte, 16*size)...) // readers look ahead
	copy(image[root*size:], entries)
	paths := []byte{1, 0, root, 0, 0, 0, 1, 0, 0, 0}
	copy(image[pathsLittle*size:], paths)
	copy(image[pathsBig*size:], []byte{1, 0, 0, 0, 0, root, 0, 1, 0, 0})
	copy(image[terminator*size:], "\xffCD001\x01")

	volume := image[primary*size:]
	copy(volume, "\x01CD001\x01")
	copy(volume[8:], bytes.Repeat([]byte{' '}, 64))
	copy(volume[40:], label)
	copy(volume[80:], both32(len(image)/size))
	copy(volume[120:], slices.Concat(both16(1), both16(1), both16(size), both32(len(paths))))
	le.PutUint32(volume[140:], pathsLittle)
	be.PutUint32(volume[148:], pathsBig)
	noNames, noDates := bytes.Repeat([]byte{' '}, 623), bytes.Repeat([]byte("0000000000000000\x00"), 4)
	copy(volume[156:], slices.Concat(self, noNames, noDates, []byte{1}))
	return image
}
