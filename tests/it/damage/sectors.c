// For LD_PRELOAD: lets positioned reads fail with EIO. The file that SECTORS names says which ones:
//   INODE OFFSET   those of this byte in this file
//   0 0            all of them, as in an outage of the storage

#define _GNU_SOURCE
#include <errno.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static bool fails(int descriptor, size_t length, off_t start) {
    FILE *rule = fopen(getenv("SECTORS"), "r");
    if (rule == NULL) return false;
    unsigned long inode;
    long offset;
    bool is_read = fscanf(rule, "%lu %ld", &inode, &offset) == 2;
    fclose(rule);
    struct stat file;
    if (!is_read || fstat(descriptor, &file) != 0) return false;
    return inode == 0 || (inode == file.st_ino && start <= offset && offset < start + (off_t)length);
}

ssize_t pread(int descriptor, void *buffer, size_t length, off_t start) {
    if (!fails(descriptor, length, start)) return syscall(SYS_pread64, descriptor, buffer, length, start);
    errno = EIO;
    return -1;
}

ssize_t pread64(int descriptor, void *buffer, size_t length, off64_t start) {
    return pread(descriptor, buffer, length, start);
}
