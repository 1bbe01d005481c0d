# Builds one program again and again. Ends when there is a file "stop".
for i in 1 2 3 4; do printf '#include <stdio.h>\nint f%d(void) { return printf("%d"); }\n' $i $i > f$i.c; done
echo 'int f1(void), f2(void), f3(void), f4(void); int main(void) { f1(); f2(); f3(); f4(); }' > main.c
printf 'prog: main.o f1.o f2.o f3.o f4.o\n\tgcc -o $@ $^\n' > Makefile
touch ready
while nice make -sB -j2 CC=gcc && cksum < prog >> sums && [ ! -e stop ]; do :; done
./prog; echo " $(sort -u sums | wc -l)"
exit 7
