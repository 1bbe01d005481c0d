package disks

import "github.com/unum-os/unum/internal/store/segment/segmenttest"

func init() { segmenttest.PrepareCodecs() }
