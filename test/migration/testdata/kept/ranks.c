// Open MPI ranks exchange numbers through shared memory until the file mpi.stop exists.
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int main(int argc, char **argv) {
	int rank, stop = 0, wrong = 0;
	MPI_Init(&argc, &argv);
	MPI_Comm_rank(MPI_COMM_WORLD, &rank);
	for (long round = 0; !stop; round++) {
		long mine = round + rank, sum;
		MPI_Allreduce(&mine, &sum, 1, MPI_LONG, MPI_SUM, MPI_COMM_WORLD);
		wrong += sum != 2 * round + 1;
		if (rank == 0 && round == 0)
			fclose(fopen("mpi.ready", "w"));
		stop = access("mpi.stop", F_OK) == 0;
		MPI_Bcast(&stop, 1, MPI_INT, 0, MPI_COMM_WORLD);
		usleep(20000);
	}
	if (rank == 0)
		printf("%d wrong\n", wrong);
	return MPI_Finalize();
}
