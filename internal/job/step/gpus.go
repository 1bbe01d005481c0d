package step

import (
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// visibleGPUs returns the list by which CUDA, in this process's job, finds the GPUs with the node's given numbers.
func visibleGPUs(gpus []string) string {
	open, visible := strings.Split(os.Getenv(jobapi.GPUsVariable), ","), slices.Clone(gpus)
	for i, number := range gpus {
		if place := slices.Index(open, number); place >= 0 {
			visible[i] = strconv.Itoa(place)
		}
	}
	return strings.Join(visible, ",")
}
