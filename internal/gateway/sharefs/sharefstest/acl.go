package sharefstest

import (
	"encoding/binary"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// GrantByDefault gives a directory the default ACL u::rwx,u:UID:rwx,g::r-x,m::rwx,o::---.
func (c *Cluster) GrantByDefault(dir sharefs.ID, uid uint32) {
	const none = ^uint32(0)
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, e := range [][3]uint32{{1, 7, none}, {2, 7, uid}, {4, 5, none}, {16, 7, none}, {32, 0, none}} { // tag, rights, ID
		acl = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(acl, e[0]|e[1]<<16), e[2])
	}
	c.must(c.Nodes[0].Files.SetXattr(c.t.Context(), dir.Inode, meta.DefaultList, acl, false))
}
