/** The cluster's slot of a key: CRC16 of the part in braces, where there is one. */
export function slotOf(key: string | Buffer): number {
  let bytes = Buffer.from(key as string);
  const open = bytes.indexOf("{");
  const close = bytes.indexOf("}", open + 1);
  if (open >= 0 && close > open + 1) bytes = bytes.subarray(open + 1, close);
  let crc = 0;
  for (const byte of bytes) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = (crc & 0x8000 ? (crc << 1) ^ 0x1021 : crc << 1) & 0xffff;
  }
  return crc % 16384;
}
