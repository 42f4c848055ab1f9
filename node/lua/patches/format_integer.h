/* Included in lvm.c: formats a number, without `sprintf` if "%.14g" would print a whole number. */

static void cairn_format_number(char *text, lua_Number number) {
  char digits[14];
  int count = 0;
  long long rest;
  /* Zero may have a sign. */
  if (!(number >= 1 && number < 1e14) || (lua_Number)(long long)number != number) {
    lua_number2str(text, number);
    return;
  }
  for (rest = (long long)number; rest > 0; rest /= 10) digits[count++] = (char)('0' + rest % 10);
  while (count > 0) *text++ = digits[--count];
  *text = '\0';
}
