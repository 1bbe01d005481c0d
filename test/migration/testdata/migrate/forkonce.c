// forkonce MIB: has so much memory, and forks a child that exits at once when there is a file "fork". The kernel then
// treats each page as shared until the next write. Ends when there is a file "stop".
#include <fcntl.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

int main(int argc, char **argv) {
	long words = atol(argv[1]) << 17, *mem = malloc(words * sizeof *mem);
	for (long i = 0; i < words; i++) mem[i] = i;
	close(creat("ready", 0644));
	for (; access("stop", F_OK); usleep(10000)) {
		if (access("fork", F_OK)) continue;
		if (!fork()) _exit(0);
		wait(0);
		unlink("fork");
	}
	for (long i = 0; i < words; i++)
		if (mem[i] != i) return 2;
	return 7;
}
