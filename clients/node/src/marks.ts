/** Lets `instanceof` recognise objects from another copy of this library. Next.js puts one into each bundle. */
export function recogniseAcrossBundles(type: { prototype: object }, name: string): void {
  const mark = Symbol.for(`rmb-peer.${name}`);
  Object.defineProperty(type.prototype, mark, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value?: Record<symbol, unknown> | null): boolean {
      const isSubclass = this !== type;
      return isSubclass ? Function.prototype[Symbol.hasInstance].call(this, value) : value?.[mark] === true;
    },
  });
}
