package doctor

import (
	"context"
	"fmt"

	"github.com/unum-os/unum/internal/job/gpu"
)

func (m *Machine) gpus(context.Context) []Finding { return checkGPUs(gpu.CountDriven("/")) }

// checkGPUs compares the GPUs of NVIDIA's driver with those that have a device file. The driver creates the files only
// when a program first uses it, and until then the queue starts no such program.
func checkGPUs(driven, withFiles int) []Finding {
	if driven == 0 {
		return nil
	}
	return []Finding{{Code: "gpu-devices", Severity: Wanted, OK: withFiles == driven,
		Text:   fmt.Sprintf("GPUs of NVIDIA's driver that have a device file: %d of %d", withFiles, driven),
		Effect: "the node does not offer the other GPUs to the queue",
		Remedy: "sudo systemctl enable --now nvidia-persistenced, which creates the files at every boot"}}
}
