// forked fills 64 MiB and forks workers, which fork again. Each changes a page of its own, and checks all memory at the end.
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

enum { WORDS = 64 << 17, PAGE = 512, FORKS = 3 };

int main(void) {
	long *volatile p = malloc(WORDS * sizeof *p);
	int self = 0, status, wrong = 0;
	for (long i = 0; i < WORDS; i++) p[i] = i;
	for (int k = 0; k < FORKS; k++)
		if (!fork()) self |= 1 << k, p[(k + 1) * PAGE] = -1;
	if (self == (1 << FORKS) - 1) close(creat("ready", 0644));
	while (access("stop", F_OK)) usleep(200000);
	for (long i = 0; i < WORDS; i++) wrong |= p[i] != (i % PAGE == 0 && i / PAGE >= 1 && i / PAGE <= FORKS && self >> (i / PAGE - 1) & 1 ? -1 : i);
	while (wait(&status) > 0) wrong |= status != 0;
	if (self) return wrong;
	puts(wrong ? "wrong" : "right");
	return 7;
}
