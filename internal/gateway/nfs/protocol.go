package nfs

import (
	"context"
	"errors"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
)

// The RPC program and its procedures.
const (
	program           = 0x186a3 // 100003
	version           = 0x4
	procedureNull     = 0x0
	procedureCompound = 0x1
)

// status is nfsstat4.
type status uint32

const (
	ok                   status = 0
	errPerm              status = 1
	errNoEnt             status = 2
	errIO                status = 5
	errNXIO              status = 6
	errAccess            status = 13
	errExist             status = 17
	errXDev              status = 18
	errNotDir            status = 20
	errIsDir             status = 21
	errInval             status = 22
	errFBig              status = 27
	errNoSpc             status = 28
	errROFS              status = 30
	errMLink             status = 31
	errNameTooLong       status = 63
	errNotEmpty          status = 66
	errDQuot             status = 69
	errStale             status = 70
	errBadHandle         status = 10001
	errBadCookie         status = 10003
	errNotSupp           status = 10004
	errTooSmall          status = 10005
	errBadType           status = 10007
	errDelay             status = 10008
	errSame              status = 10009
	errDenied            status = 10010
	errExpired           status = 10011
	errLocked            status = 10012
	errGrace             status = 10013
	errShareDenied       status = 10015
	errClidInUse         status = 10017
	errResource          status = 10018
	errNoFileHandle      status = 10020
	errMinorVersMismatch status = 10021
	errStaleClientID     status = 10022
	errStaleStateID      status = 10023
	errOldStateID        status = 10024
	errBadStateID        status = 10025
	errBadSeqID          status = 10026
	errNotSame           status = 10027
	errSymlink           status = 10029
	errRestoreFH         status = 10030
	errAttrNotSupp       status = 10032
	errNoGrace           status = 10033
	errReclaimBad        status = 10034
	errReclaimConflict   status = 10035
	errBadXDR            status = 10036
	errLocksHeld         status = 10037
	errOpenMode          status = 10038
	errBadOwner          status = 10039
	errBadName           status = 10041
	errBadRange          status = 10042
	errOpIllegal         status = 10044
	errBadSession        status = 10052
	errBadSlot           status = 10053
	errCompleteAlready   status = 10054
	errSeqMisordered     status = 10063
	errSequencePos       status = 10064
	errReqTooBig         status = 10065
	errRepTooBig         status = 10066
	errRepTooBigToCache  status = 10067
	errRetryUncachedRep  status = 10068
	errTooManyOps        status = 10070
	errOpNotInSession    status = 10071
	errClientIDBusy      status = 10074
	errSeqFalseRetry     status = 10076
	errEncrAlgUnsupp     status = 10079
	errNotOnlyOp         status = 10081
	errWrongType         status = 10083
	errUnionNotSupp      status = 10090
	errNoXattr           status = 10095
	errXattrTooBig       status = 10096
)

// opcode is nfs_opnum4.
type opcode uint32

const (
	opAccess             opcode = 3
	opClose              opcode = 4
	opCommit             opcode = 5
	opCreate             opcode = 6
	opGetAttr            opcode = 9
	opGetFH              opcode = 10
	opLink               opcode = 11
	opLock               opcode = 12
	opLockT              opcode = 13
	opLockU              opcode = 14
	opLookup             opcode = 15
	opLookupP            opcode = 16
	opNVerify            opcode = 17
	opOpen               opcode = 18
	opOpenDowngrade      opcode = 21
	opPutFH              opcode = 22
	opPutPubFH           opcode = 23
	opPutRootFH          opcode = 24
	opRead               opcode = 25
	opReadDir            opcode = 26
	opReadLink           opcode = 27
	opRemove             opcode = 28
	opRename             opcode = 29
	opRenew              opcode = 30
	opRestoreFH          opcode = 31
	opSaveFH             opcode = 32
	opSecInfo            opcode = 33
	opSetAttr            opcode = 34
	opSetClientID        opcode = 35
	opSetClientIDConfirm opcode = 36
	opVerify             opcode = 37
	opWrite              opcode = 38
	opReleaseLockOwner   opcode = 39 // the last of version 4.0
	opBindConnToSession  opcode = 41
	opExchangeID         opcode = 42
	opCreateSession      opcode = 43
	opDestroySession     opcode = 44
	opFreeStateID        opcode = 45
	opSecInfoNoName      opcode = 52
	opSequence           opcode = 53
	opTestStateID        opcode = 55
	opDestroyClientID    opcode = 57
	opReclaimComplete    opcode = 58 // the last of version 4.1
	opAllocate           opcode = 59
	opDeallocate         opcode = 62
	opSeek               opcode = 69
	opGetXattr           opcode = 72
	opSetXattr           opcode = 73
	opListXattrs         opcode = 74
	opRemoveXattr        opcode = 75 // the last of version 4.2
	opIllegal            opcode = 10044
)

// fileType is nfs_ftype4.
type fileType uint32

const (
	typeRegular fileType = iota + 1
	typeDirectory
	typeBlock
	typeCharacter
	typeSymlink
	typeSocket
	typeFIFO
)

func typeOf(mode uint32) fileType {
	switch mode & syscall.S_IFMT {
	case syscall.S_IFDIR:
		return typeDirectory
	case syscall.S_IFBLK:
		return typeBlock
	case syscall.S_IFCHR:
		return typeCharacter
	case syscall.S_IFLNK:
		return typeSymlink
	case syscall.S_IFSOCK:
		return typeSocket
	case syscall.S_IFIFO:
		return typeFIFO
	}
	return typeRegular
}

// errnoStatus holds the distinctions that error classes do not make.
var errnoStatus = map[syscall.Errno]status{
	syscall.EPERM: errPerm,
	syscall.EROFS: errROFS,
	syscall.ENXIO: errNXIO,

	syscall.ETXTBSY: errAccess, // NFS has no status for it, and clients retry those that mean busy
}

// classStatus maps every passing failure to errDelay, which makes the client try again.
var classStatus = map[errs.Class]status{
	errs.NotFound:     errNoEnt,
	errs.Exists:       errExist,
	errs.NotDir:       errNotDir,
	errs.IsDir:        errIsDir,
	errs.NotEmpty:     errNotEmpty,
	errs.Permission:   errAccess,
	errs.Invalid:      errInval,
	errs.TooLong:      errNameTooLong,
	errs.Loop:         errInval,
	errs.CrossVolume:  errXDev,
	errs.NoSpace:      errNoSpc,
	errs.Quota:        errDQuot,
	errs.Stale:        errStale,
	errs.Busy:         errAccess, // a volume's root or the like, which stays busy
	errs.NotSupported: errNotSupp,
	errs.TooLarge:     errFBig,
	errs.TooManyLinks: errMLink,
	errs.NoData:       errNoXattr,
	errs.Range:        errNameTooLong, // of an extended attribute
	errs.NoQuorum:     errDelay,
	errs.NotLeader:    errDelay,
	errs.Unavailable:  errDelay,
	errs.Timeout:      errDelay,
	errs.Interrupted:  errDelay,
	errs.NameTooOld:   errDelay,
	errs.BlockTooOld:  errDelay,
}

// statusOf translates an error of package sharefs.
func statusOf(err error) status {
	if err == nil {
		return ok
	}
	if errno, is := errors.AsType[syscall.Errno](err); is && errnoStatus[errno] != ok {
		return errnoStatus[errno]
	}
	if st, known := classStatus[errs.ClassOf(err)]; known {
		return st
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return errDelay
	}
	return errIO
}
