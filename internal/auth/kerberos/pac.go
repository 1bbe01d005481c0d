package kerberos

import (
	"bytes"
	"crypto/hmac"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/iana/adtype"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/types"
)

// The layout of a PAC, from Microsoft's specification MS-PAC. The library's decoder is not used, because it allocates by
// unchecked lengths before it verifies the signature, and refuses the PACs of MIT Kerberos.
const (
	pacHeaderSize = 8  // the number of buffers, and the version
	pacEntrySize  = 16 // a buffer's type, size and offset

	logonInfoBuffer       = 1 // the type of the buffer that describes the account
	serverSignatureBuffer = 6 // the type of the signature made with the service's key
	kdcSignatureBuffer    = 7 // the type of the signature that only the KDC can verify

	signatureOffset = 4 // follows the checksum type

	// Offsets in the logon information, which is a KERB_VALIDATION_INFO in NDR. The account's name is the first
	// value after the structure's fixed part, so these offsets never vary.
	nameSizeOffset       = 68  // of the name's size in bytes
	accountControlOffset = 184 // of the account control bits
	nameOffset           = 248 // of the name in UTF-16, which follows its number of code units

	// machineAccount has the account control bits of a trusted domain, a computer and a domain controller.
	machineAccount = 0x40 | 0x80 | 0x100
)

var errMalformedPAC = errors.New("the ticket's PAC is malformed")

// findPACs returns the PACs in a ticket's authorization data.
func findPACs(data types.AuthorizationData) (pacs [][]byte, _ error) {
	for _, container := range data {
		if container.ADType != adtype.ADIfRelevant {
			continue
		}
		var entries types.AuthorizationData
		if entries.Unmarshal(container.ADData) != nil {
			return nil, errors.New("the ticket's authorization data is malformed")
		}
		for _, e := range entries {
			if e.ADType == adtype.ADWin2KPAC {
				pacs = append(pacs, e.ADData)
			}
		}
	}
	return pacs, nil
}

// checkPAC refuses a PAC that is not signed with the service's key, or describes any account but that of the person user.
// The signature matters although the ticket is encrypted, because a KDC copies a client's own authorization data into it.
func checkPAC(pac []byte, key types.EncryptionKey, user string) error {
	pac = bytes.Clone(pac) // verifySignature changes it
	buffers, err := splitPAC(pac)
	if err != nil {
		return err
	}
	if err := verifySignature(pac, buffers, key); err != nil {
		return err
	}
	info, ok := buffers[logonInfoBuffer]
	if !ok { // Active Directory always includes it, and other KDCs do not substitute accounts
		return nil
	}
	name, control, err := parseLogonInfo(info)
	switch {
	case err != nil:
		return err
	case control&machineAccount != 0:
		return fmt.Errorf("the ticket for %s belongs to the machine account %s", user, name)
	case lowerASCII(name) != lowerASCII(user):
		return fmt.Errorf("the ticket for %s belongs to the account %s", user, name)
	}
	return nil
}

// splitPAC returns the first buffer of each type. The buffers are slices of pac.
func splitPAC(pac []byte) (map[uint32][]byte, error) {
	le, total := binary.LittleEndian, uint64(len(pac))
	if total < pacHeaderSize || le.Uint32(pac[4:]) != 0 || uint64(le.Uint32(pac)) > (total-pacHeaderSize)/pacEntrySize {
		return nil, errMalformedPAC
	}
	buffers := map[uint32][]byte{}
	for i := range le.Uint32(pac) {
		entry := pac[pacHeaderSize+i*pacEntrySize:]
		kind, size, offset := le.Uint32(entry), uint64(le.Uint32(entry[4:])), le.Uint64(entry[8:])
		if offset > total || size > total-offset {
			return nil, errMalformedPAC
		}
		if _, seen := buffers[kind]; !seen {
			buffers[kind] = pac[offset : offset+size]
		}
	}
	return buffers, nil
}

// verifySignature checks the server signature. It clears both signatures in pac, because the KDC has signed the PAC in that state.
func verifySignature(pac []byte, buffers map[uint32][]byte, key types.EncryptionKey) error {
	server, kdc := buffers[serverSignatureBuffer], buffers[kdcSignatureBuffer]
	if len(server) < signatureOffset || len(kdc) < signatureOffset {
		return errMalformedPAC
	}
	cipher, err := crypto.GetEtype(key.KeyType)
	if err != nil {
		return err
	}
	got := bytes.Clone(server[signatureOffset:])
	clear(server[signatureOffset:])
	clear(kdc[signatureOffset:])
	want, err := cipher.GetChecksumHash(key.KeyValue, pac, keyusage.KERB_NON_KERB_CKSUM_SALT)
	if err != nil {
		return err
	}
	// A read-only domain controller appends its number to a signature.
	if len(got) < len(want) || !hmac.Equal(got[:len(want)], want) {
		return errors.New("the ticket's PAC is not signed with the service's key")
	}
	return nil
}

// parseLogonInfo returns an account's name (its sAMAccountName) and its account control bits.
func parseLogonInfo(info []byte) (name string, control uint32, _ error) {
	const littleEndianNDR = "\x01\x10"
	le := binary.LittleEndian
	if len(info) < nameOffset || !bytes.HasPrefix(info, []byte(littleEndianNDR)) {
		return "", 0, errMalformedPAC
	}
	units := make([]uint16, le.Uint16(info[nameSizeOffset:])/2)
	if count := le.Uint32(info[nameOffset-4:]); count != uint32(len(units)) {
		return "", 0, errMalformedPAC
	}
	if _, err := binary.Decode(info[nameOffset:], le, units); err != nil {
		return "", 0, errMalformedPAC
	}
	return string(utf16.Decode(units)), le.Uint32(info[accountControlOffset:]), nil
}

// lowerASCII leaves other letters alone, because Unicode would turn the Kelvin sign into k.
func lowerASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if r > unicode.MaxASCII {
			return r
		}
		return unicode.ToLower(r)
	}, s)
}
