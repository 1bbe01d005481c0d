package vm

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"io"
	"math"
	"os"

	"github.com/unum-os/unum/internal/base/errs"
)

// The files of the package ovmf. Their sizes are part of the virtual hardware.
const (
	firmwareCode      = "/usr/share/OVMF/OVMF_CODE_4M.fd"
	firmwareVariables = "/usr/share/OVMF/OVMF_VARS_4M.fd"
)

// VariablesSize is the size of a store of UEFI variables, in bytes.
const VariablesSize = 528 << 10

func checkFirmware() error {
	if _, err := os.Stat(firmwareCode); err != nil {
		return errs.E(errs.NotFound, "", "", "UEFI needs %s (install the package ovmf)", firmwareCode)
	}
	return nil
}

// NewVariables returns an empty store of UEFI variables.
func NewVariables() ([]byte, error) {
	if err := checkFirmware(); err != nil {
		return nil, err
	}
	return os.ReadFile(firmwareVariables)
}

// NeedsUEFI reports whether a disk is known to have a GPT and no boot code for a BIOS.
func NeedsUEFI(image io.ReaderAt, format string) bool {
	const bootCode, firstType, signature, protective = 440, 450, 510, 0xee
	var r io.Reader = io.NewSectionReader(image, 0, HeaderSize)
	if format == Qcow2 {
		r = firstCluster(image)
	}
	mbr := make([]byte, HeaderSize)
	_, err := io.ReadFull(r, mbr)
	return err == nil && string(mbr[signature:]) == "\x55\xaa" && mbr[firstType] == protective && bytes.Equal(mbr[:bootCode], make([]byte, bootCode))
}

// firstCluster reads the start of the disk in a qcow2 image. It is empty if the image has no data there.
func firstCluster(image io.ReaderAt) io.Reader {
	const clusterBitsAt, tableAt, offsetMask, compressed, zeroed, maxCluster = 20, 40, 1<<56 - 1<<9, 1 << 62, 1, 2 << 20
	word := func(at uint64) uint64 {
		var b [8]byte
		if n, _ := image.ReadAt(b[:], int64(at&math.MaxInt64)); at == 0 || n < len(b) {
			return 0
		}
		return binary.BigEndian.Uint64(b[:])
	}
	bits, entry := word(clusterBitsAt)>>32, word(word(word(tableAt))&offsetMask)
	switch {
	case bits < 9 || bits > 21:
	case entry&compressed != 0:
		return flate.NewReader(io.NewSectionReader(image, int64(entry&(1<<(70-bits)-1)), maxCluster))
	case entry&zeroed == 0 && entry&offsetMask != 0:
		return io.NewSectionReader(image, int64(entry&offsetMask), HeaderSize)
	}
	return bytes.NewReader(nil)
}
