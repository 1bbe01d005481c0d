// Prints each task's rank, its SLURM_PROCID, its host and the sum of all ranks. With "abort" or "crash", the last
// task does that while the others wait for it. With "signal", each task first counts USR1 until it gets USR2.
// With "save", each task waits for HUP and then TERM. Task 0 then dies, and the others take three seconds to save.
#include <mpi.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static volatile sig_atomic_t heard[2];

static void hear(int sig) { heard[sig == SIGUSR2]++; }

void leave(int sig) { _exit(0); }

int main(int argc, char **argv) {
  const char *mode = argc > 1 ? argv[1] : "";
  int rank, size, sum;
  char host[64] = "";
  MPI_Init(&argc, &argv);
  MPI_Comm_rank(MPI_COMM_WORLD, &rank);
  MPI_Comm_size(MPI_COMM_WORLD, &size);
  if (!strcmp(mode, "abort")) {
    // A task that loses its peer in MPI_Init or a later call aborts too, possibly with a higher code.
    MPI_Barrier(MPI_COMM_WORLD);
    if (rank == size - 1) MPI_Abort(MPI_COMM_WORLD, 7);
    for (;;) pause();
  }
  if (rank == size - 1 && !strcmp(mode, "crash")) _exit(9);
  if (!strcmp(mode, "signal")) {
    signal(SIGUSR1, hear);
    signal(SIGUSR2, hear);
    puts("ready");
    fflush(stdout);
    while (!heard[1]) usleep(10000);
    printf("heard %d\n", heard[0]);
  }
  if (!strcmp(mode, "save")) {
    signal(SIGHUP, hear);
    if (rank > 0) signal(SIGTERM, hear);
    setvbuf(stdout, NULL, _IOLBF, 0);
    puts("ready");
    while (heard[0] < 1) usleep(10000);
    puts("hung up");
    while (heard[0] < 2) usleep(10000);
    sleep(3);
    printf("saved after %d signals\n", heard[0]);
    return 0;
  }
  MPI_Allreduce(&rank, &sum, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
  gethostname(host, sizeof host - 1);
  printf("%d %s %s %d\n", rank, getenv("SLURM_PROCID"), host, sum);
  fflush(stdout);
#ifdef MPICH
  // With UCX over TCP, MPICH 4.0 sometimes hangs in MPI_Finalize, also under its own mpirun.
  signal(SIGALRM, leave);
  alarm(3);
#endif
  return MPI_Finalize();
}
