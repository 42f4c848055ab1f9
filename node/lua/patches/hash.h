/* Included in lstring.c: a string hash that reads every byte. */

#include <stdint.h>

#define CAIRN_SMALL_STRING 256
#define CAIRN_HUGE_STRING (1 << 20)
#define CAIRN_MULTIPLIER UINT64_C(0x9e3779b97f4a7c15)

static uint64_t cairn_mix(uint64_t hash, const char *bytes) {
  uint64_t word;
  memcpy(&word, bytes, sizeof(word));
  hash = (hash ^ word) * CAIRN_MULTIPLIER;
  return hash ^ (hash >> 32);
}

static unsigned int cairn_hash(const char *bytes, size_t length) {
  size_t i;
  if (length <= CAIRN_SMALL_STRING) {
    /* The same value as in Redis, so that `pairs` iterates in the same order. */
    unsigned int hash = (unsigned int)length;
    for (i = length; i > 0; i--)
      hash ^= (hash << 5) + (hash >> 2) + (unsigned char)bytes[i - 1];
    return hash;
  } else {
    uint64_t hash = length;
    for (i = 0; i + 8 < length; i += 8)
      hash = cairn_mix(hash, bytes + i);
    hash = cairn_mix(hash, bytes + length - 8);
    /* Only the high half of a product depends on all bits. */
    return (unsigned int)((hash * CAIRN_MULTIPLIER) >> 32);
  }
}

/* A huge string costs as much as many instructions, so the count hook is due. */
static void cairn_count_string(lua_State *L, size_t length) {
  if (length >= CAIRN_HUGE_STRING) L->hookcount = 1;
}
