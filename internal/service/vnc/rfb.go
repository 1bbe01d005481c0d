package vnc

import (
	"crypto/des"
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"io"
	"math/bits"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// The versions of VNC's protocol (RFC 6143). They differ only in the handshake.
const rfb33, rfb37, rfb38 = "RFB 003.003\n", "RFB 003.007\n", "RFB 003.008\n"

// passwordLength is the most that VNC uses of a password, in bytes.
const passwordLength = 8

var errPassword = errs.E(errs.Permission, "", "", "wrong password")

// exchange sends a message and reads an answer of n bytes.
func exchange(peer io.ReadWriter, message string, n int) (string, error) {
	if message != "" {
		if _, err := io.WriteString(peer, message); err != nil {
			return "", err
		}
	}
	answer := make([]byte, n)
	_, err := io.ReadFull(peer, answer)
	return string(answer), err
}

// greetServer completes the handshake with a server that asks for no password.
func greetServer(server io.ReadWriter) error {
	if _, err := exchange(server, "", len(rfb38)); err != nil {
		return err
	}
	security, err := exchange(server, rfb33, 4)
	if err == nil && security != "\x00\x00\x00\x01" {
		return errs.E(errs.Corrupt, "", "", "QEMU has refused the VNC connection")
	}
	return err
}

// authenticate completes the handshake with a viewer, which must know the password.
func authenticate(viewer io.ReadWriter, password string) error {
	version, err := exchange(viewer, rfb38, len(rfb38))
	security := "\x00\x00\x00\x02"
	switch {
	case err != nil:
		return err
	case !strings.HasPrefix(version, "RFB 003."):
		return errs.E(errs.Invalid, "", "", "it is not a VNC viewer")
	case version == rfb37 || version == rfb38: // any other counts as 3.3, where the viewer has no choice
		if choice, err := exchange(viewer, "\x01\x02", 1); err != nil {
			return err
		} else if choice != "\x02" {
			return errPassword
		}
		security = ""
	}
	challenge := make([]byte, 2*des.BlockSize)
	rand.Read(challenge)
	got, err := exchange(viewer, security+string(challenge), len(challenge))
	if err != nil {
		return err
	}
	if subtle.ConstantTimeCompare([]byte(got), response(password, challenge)) == 1 {
		_, err = viewer.Write(make([]byte, 4))
		return err
	}
	refusal := []byte{0, 0, 0, 1}
	if reason := errs.Line(errPassword); version == rfb38 {
		refusal = append(binary.BigEndian.AppendUint32(refusal, uint32(len(reason))), reason...)
	}
	viewer.Write(refusal)
	return errPassword
}

// response encrypts a challenge with the password, whose bits VNC reverses.
func response(password string, challenge []byte) []byte {
	key := make([]byte, passwordLength)
	for i := range copy(key, password) {
		key[i] = bits.Reverse8(key[i])
	}
	cipher, _ := des.NewCipher(key) // the key has the right length
	out := make([]byte, len(challenge))
	for i := 0; i < len(out); i += des.BlockSize {
		cipher.Encrypt(out[i:], challenge[i:])
	}
	return out
}
