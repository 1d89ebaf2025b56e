/* The library that clock.py preloads into the server. It adds the cluster's offset to gettimeofday, which is the source
 * of now() and of the server's timeouts. Signal handlers call that function, so it takes no lock and opens no file. */

#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/select.h> /* For struct timeval. The prototype in sys/time.h differs between versions of libc. */
#include <time.h>
#include <unistd.h>

static volatile struct {
    int64_t offset_us; /* The node writes it. It is never negative. */
    int64_t is_loaded; /* The node reads it. */
} *shared;

__attribute__((constructor)) static void map_offset(void) {
    const char *path = getenv("ORRERY_CLOCK_FILE");
    if (path == NULL) return;
    int file = open(path, O_RDWR);
    if (file < 0) return;
    void *mapping = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    close(file);
    if (mapping == MAP_FAILED) return;
    shared = mapping;
    shared->is_loaded = 1;
}

int gettimeofday(struct timeval *result, void *obsolete_zone) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    int64_t time_us = now.tv_sec * INT64_C(1000000) + now.tv_nsec / 1000;
    if (shared != NULL) time_us += shared->offset_us;
    result->tv_sec = time_us / 1000000;
    result->tv_usec = time_us % 1000000;
    return 0;
}
