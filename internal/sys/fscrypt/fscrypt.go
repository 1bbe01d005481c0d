// Package fscrypt encrypts and unlocks directories with the kernel's file system encryption.
//
// A directory is locked while the kernel lacks its key. Its files then seem not to exist, so whoever takes a missing file
// to mean an unused directory must call CheckUnlocked first. The kernel keeps a key until the file system is unmounted.
package fscrypt

import (
	"crypto/hkdf"
	"crypto/sha512"
	"errors"
	"os"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// ErrLocked is in the error about a locked directory.
var ErrLocked = errors.New("the directory is encrypted and locked")

// Key is a master key. Its holder clears it after use.
type Key [unix.FSCRYPT_MAX_KEY_SIZE]byte

type keyID [unix.FSCRYPT_KEY_IDENTIFIER_SIZE]byte

// id derives the key's identifier as the kernel does, so that a wrong key is never added.
func (k *Key) id() keyID {
	id, _ := hkdf.Key(sha512.New, k[:], nil, "fscrypt\x00\x01", len(keyID{})) // fails only for an excessive length
	return keyID(id)
}

// Encrypted reports whether a directory exists and is encrypted. It needs no permission on the directory.
func Encrypted(dir string) bool { return hasAttribute(dir, unix.STATX_ATTR_ENCRYPTED) }

// MountPoint reports whether something is mounted on a directory. The encryption of its parent ends there.
func MountPoint(dir string) bool { return hasAttribute(dir, unix.STATX_ATTR_MOUNT_ROOT) }

func hasAttribute(dir string, attribute uint64) bool {
	var st unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, dir, 0, 0, &st) == nil && st.Attributes&attribute != 0
}

// visible returns dir or, if that seems not to exist, the nearest directory above it, which may hide it.
func visible(dir string) string {
	for unix.Access(dir, unix.F_OK) == unix.ENOENT && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
	}
	return dir
}

// Locked reports whether a directory, or one above it, is known to be locked.
func Locked(dir string) bool {
	if dir = visible(dir); !Encrypted(dir) {
		return false
	}
	id, err := keyOf(dir)
	if err != nil {
		return false
	}
	var arg unix.FscryptGetKeyStatusArg
	arg.Key_spec.Type = unix.FSCRYPT_KEY_SPEC_TYPE_IDENTIFIER
	copy(arg.Key_spec.U[:], id[:])
	return ioctl(dir, unix.FS_IOC_GET_ENCRYPTION_KEY_STATUS, unsafe.Pointer(&arg)) == nil && arg.Status != unix.FSCRYPT_KEY_STATUS_PRESENT
}

// CheckUnlocked returns an error with ErrLocked if a directory is locked.
func CheckUnlocked(dir string) error {
	if Locked(dir) {
		return errs.E(errs.Permission, "use", dir, "%w", ErrLocked).WithRemedy("sudo unum disk unlock %s", dir)
	}
	return nil
}

// keyOf identifies the key of an encrypted directory.
func keyOf(dir string) (keyID, error) {
	arg := struct {
		size   uint64
		policy unix.FscryptPolicyV2
	}{size: uint64(unsafe.Sizeof(unix.FscryptPolicyV2{}))}
	if err := ioctl(dir, unix.FS_IOC_GET_ENCRYPTION_POLICY_EX, unsafe.Pointer(&arg)); err != nil {
		return keyID{}, errs.Wrap(err, "read the encryption policy of", dir)
	}
	if arg.policy.Version != unix.FSCRYPT_POLICY_V2 {
		return keyID{}, errs.E(errs.NotSupported, "", dir, "another program has encrypted this directory")
	}
	return arg.policy.Master_key_identifier, nil
}

// SameKey reports whether two directories are encrypted with one key.
func SameKey(a, b string) bool {
	idA, errA := keyOf(a)
	idB, errB := keyOf(b)
	return errA == nil && errB == nil && idA == idB
}

// Check returns an error unless k is the key of an encrypted directory.
func (k *Key) Check(dir string) error {
	id, err := keyOf(dir)
	if err == nil && id != k.id() {
		return errs.E(errs.Permission, "", "", "%s is encrypted with another key", dir)
	}
	return err
}

// Unlock makes an encrypted directory usable for all processes.
func (k *Key) Unlock(dir string) error {
	dir = visible(dir)
	if err := k.Check(dir); err != nil {
		return err
	}
	return errs.Wrap(k.add(dir), "unlock", dir)
}

func (k *Key) add(dir string) error {
	arg := struct {
		unix.FscryptAddKeyArg
		raw Key
	}{raw: *k}
	defer clear(arg.raw[:])
	arg.Key_spec.Type, arg.Raw_size = unix.FSCRYPT_KEY_SPEC_TYPE_IDENTIFIER, uint32(len(k))
	return ioctl(dir, unix.FS_IOC_ADD_ENCRYPTION_KEY, unsafe.Pointer(&arg))
}

// Encrypt encrypts an empty directory, and leaves it unlocked.
func (k *Key) Encrypt(dir string) error {
	policy := unix.FscryptPolicyV2{Version: unix.FSCRYPT_POLICY_V2, Contents_encryption_mode: unix.FSCRYPT_MODE_AES_256_XTS,
		Filenames_encryption_mode: unix.FSCRYPT_MODE_AES_256_CTS, Flags: unix.FSCRYPT_POLICY_FLAGS_PAD_32, Master_key_identifier: k.id()}
	err := k.add(dir)
	if err == nil {
		err = ioctl(dir, unix.FS_IOC_SET_ENCRYPTION_POLICY, unsafe.Pointer(&policy))
	}
	switch {
	case err == unix.EOPNOTSUPP || err == unix.ENOTTY:
		return errs.E(errs.NotSupported, "encrypt", dir, "its file system does not support fscrypt").
			WithRemedy("for ext4, enable it with tune2fs as docs/operations/encryption.md shows; otherwise use LUKS")
	case MountPoint(dir) && (err == unix.EPERM || err == unix.ENOTEMPTY):
		return errs.E(errs.Invalid, "encrypt", dir, "the top directory of a file system cannot be encrypted").
			WithRemedy("use a directory below it, such as %s; docs/operations/encryption.md shows how to convert a node", filepath.Join(dir, "unum"))
	case err == unix.ENOTEMPTY:
		return errs.E(errs.NotEmpty, "encrypt", dir, "it already holds unencrypted files").
			WithRemedy("if they are a node's: sudo unum disk encrypt %s; otherwise move them away", dir)
	}
	return errs.Wrap(err, "encrypt", dir)
}

func ioctl(dir string, request uintptr, arg unsafe.Pointer) error {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(arg)); errno != 0 {
		return errno
	}
	return nil
}
