package step

import "testing"

func TestLibrarySelectsTheLauncher(t *testing.T) {
	for library, want := range map[string]MPI{"libmpi.so.40": OpenMPI, "libmpi_mpifh.so.40": OpenMPI, "libmpi.so.12": PMI,
		"libmpich.so.12": PMI, "libmpichfort.so.12": PMI, "libmpfr.so.6": AnyMPI} {
		if got := mpiOf([]string{"libc.so.6", library}); got != want {
			t.Errorf("%s: %d, want %d", library, got, want)
		}
	}
}
