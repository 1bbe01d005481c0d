package ids

// BlockName identifies a block by its content: a keyed BLAKE3 hash of its bytes.
type BlockName [32]byte

// MaxBlock is the largest size of a block, in bytes.
const MaxBlock = 1 << 20
