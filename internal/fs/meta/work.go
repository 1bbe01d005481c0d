package meta

// Some operations cost in proportion to the state, not to their own size. One entry of them could occupy all
// replicas for minutes or exhaust their memory, again after each restart. The state machine counts that work, in
// units of about one byte written, and denies the rest of a client node's command at the limit. A change of these
// numbers needs new Rules.
const (
	maxClientWork = 32 << 20 // of one command
	recordWork    = 128      // each lock of a file whose locks change, and each directory that is loaded for a move
	stepWork      = 8        // each directory above the target of a move

	// maxSplitLocks bounds the locks of an inode when an unlock splits one.
	maxSplitLocks = 2 * MaxLocks
	// splitRules are the first Rules in which that holds for trusted nodes too.
	splitRules = 4
)

// MaxClientCachedLocks is the number of a file's locks up to which a client node may change them in its cache. So
// few count as no work, so that a flush is never denied for them.
const MaxClientCachedLocks = 8

// ErrTooMuchWork denies a request that no honest client node sends.
var ErrTooMuchWork = NotPermitted("the request needs too much work")
