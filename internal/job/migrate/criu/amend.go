package criu

import (
	"fmt"
	"os"

	core "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
)

// Name has files that the dump left out opened by a path. paths has one for each of their keys.
func (im *Images) Name(paths map[string]string) error {
	const name = "files.img"
	e, image := im.open(name)
	for f := new(fdinfo.FileEntry); e.next(f); {
		if r := f.GetReg(); r.GetExt() && paths[r.GetName()] != "" {
			r.Name, r.Ext = new(paths[r.GetName()]), nil
		}
		image, e.err = appendEntry(image, f)
	}
	if e.err != nil {
		return e.err
	}
	return os.WriteFile(im.Path(name), image, 0o600)
}

// ProtectionKeys returns the memory protection keys for which a dumped thread has other rights than Linux starts
// it with, a bit each. Linux tells no other process which keys are allocated, so this is the best evidence.
func (im *Images) ProtectionKeys(tid int) (keys uint16, err error) {
	e, _ := im.open(fmt.Sprintf("core-%d.img", tid))
	var thread core.CoreEntry
	e.next(&thread)
	pkru := thread.GetThreadInfo().GetFpregs().GetXsave().GetPkru()
	if len(pkru) == 0 || pkru[0] == 0 { // the processor has no keys
		return 0, e.err
	}
	const accessDisabled = 1
	for key := 1; key < 16; key++ {
		if pkru[0]>>(2*key)&3 != accessDisabled {
			keys |= 1 << key
		}
	}
	return keys, nil
}
