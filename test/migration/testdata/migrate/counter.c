// counter FILE MIB: counts in FILE and on its output, with so much memory. Ends when there is a file "stop".
// Two of it would write a number twice.
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int main(int argc, char **argv) {
	long words = atol(argv[2]) << 17, *mem = malloc(words * sizeof *mem);
	for (long i = 0; i < words; i++) mem[i] = i + 1;
	int fd = open(argv[1], O_WRONLY | O_CREAT | O_APPEND, 0644);
	for (long n = 1; access("stop", F_OK); n++) {
		long i = n * 104729 % words;
		if (dprintf(fd, "%ld\n", n + mem[i] - (i + 1)) < 0 || dprintf(1, "%ld\n", n) < 0) return 1;
		usleep(10000);
	}
	for (long i = 0; i < words; i++)
		if (mem[i] != i + 1) return 2;
	return 7;
}
