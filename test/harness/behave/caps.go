package behave

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

func init() {
	All = append(All, []Behaviour{
		{Name: "capabilities of programs", do: func(p *Place) {
			p.put("f", "x")
			value := make([]byte, 20)
			binary.LittleEndian.PutUint32(value, 0x02000001)
			binary.LittleEndian.PutUint32(value[4:], 1<<10)
			p.setxattr("f", "security.capability", value)
			p.xattr("f", "security.capability", value)
			p.put("g", "x")
			p.setxattr("g", "security.capability", value)
			p.pwrite(p.open("g", unix.O_WRONLY, 0), "y", 0) // also by root
			p.xattr("g", "security.capability", nil)
		}, look: func(p *Place) { p.xattr("g", "security.capability", nil) }},
	}...)
}
