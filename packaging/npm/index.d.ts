/** The absolute path of the `quorate` binary. */
export declare const binaryPath: string;
