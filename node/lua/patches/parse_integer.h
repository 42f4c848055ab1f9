/* Included in lobject.c: parses a short decimal integer, which is exact as a double. */

static int cairn_parse_integer(const char *text, lua_Number *result) {
  long long value = 0;
  int digits = 0;
  while (digits < 15 && text[digits] >= '0' && text[digits] <= '9') {
    value = 10 * value + (text[digits++] - '0');
  }
  *result = (lua_Number)value;
  return digits > 0 && text[digits] == '\0';
}
