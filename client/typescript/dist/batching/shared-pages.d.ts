// Made by `make typescript` from ba004d4acd53affa
/** A client's top pages, by URL. Callers get copies of whatever another one can see. */
export declare class SharedPages {
    #private;
    /** A page that was requested less than `maxAgeMs` ago, or else a current one from `read`. */
    get(url: string, read: () => Promise<any>, maxAgeMs: number, mayShare: boolean): Promise<any>;
}
