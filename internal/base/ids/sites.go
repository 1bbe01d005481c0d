package ids

// Link names a link to another site, in LinkBits bits. It is never 0.
type Link uint32

// LinkBits is the size of a Link.
const LinkBits = 22

// A node shows the volumes of other sites under numbers from FirstRemote to LastRemote, whose inodes are synthetic. Such a
// number has no meaning on another node.
const (
	FirstRemote = MaxVolume + 1 + 14<<16
	LastRemote  = FirstRemote + 1<<16 - 1
)

// Remote reports whether the number stands for another site's volume.
func (v Volume) Remote() bool { return FirstRemote <= v && v <= LastRemote }

// Local returns the inode's number within its volume.
func (i Inode) Local() Inode { return i & (1<<volumeShift - 1) }

// Inode returns the volume's inode with the same local number as i.
func (v Volume) Inode(i Inode) Inode { return Inode(v)<<volumeShift | i.Local() }

const (
	// visitingBit marks the node IDs of other sites' clients, far above those of members.
	visitingBit = 1 << 62
	// ClientBits is the size of the number that a site gives each of its file system clients.
	ClientBits = 40
)

// VisitingClient returns the node ID under which a client at the other end of the link has its sessions.
func (l Link) VisitingClient(client uint64) Node {
	return visitingBit | Node(l)<<ClientBits | Node(client&(1<<ClientBits-1))
}

// VisitingClient is the inverse of Link.VisitingClient. The link of a member is 0.
func (n Node) VisitingClient() (l Link, client uint64) {
	if n>>62 != 1 {
		return 0, 0
	}
	return Link(n &^ visitingBit >> ClientBits), uint64(n) & (1<<ClientBits - 1)
}
